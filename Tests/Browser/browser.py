"""Lets a script control a real browser: Debian's chromium, through its own protocol over two pipes. It needs no other package.

    with Browser() as browser:
        browser.open("http://127.0.0.1:2374/")
        browser.wait("document.querySelector('h1')")
        browser.screenshot("page.png", width=390)
"""
import base64, json, os, select, shutil, subprocess, tempfile, time


class Browser:
    def __init__(self, binary="chromium"):
        if not shutil.which(binary):
            raise RuntimeError("there is no chromium; on Debian: apt install chromium")
        self.directory = tempfile.mkdtemp(prefix="browser-")
        (theirs_in, self.out), (self.into, theirs_out) = os.pipe(), os.pipe()

        def hand_over():
            # The browser expects its pipes at descriptors 3 and 4. Move them out of the way first, in case they already have those
            # numbers.
            high_in, high_out = os.dup2(theirs_in, 60), os.dup2(theirs_out, 61)
            os.dup2(high_in, 3), os.dup2(high_out, 4)

        self.process = subprocess.Popen(
            [binary, "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars",
             "--disable-background-networking", "--remote-debugging-pipe", f"--user-data-dir={self.directory}", "about:blank"],
            preexec_fn=hand_over, close_fds=False, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        os.close(theirs_in), os.close(theirs_out)
        self.count, self.rest, self.events = 0, b"", []
        target = self._request("Target.createTarget", {"url": "about:blank"}, None)["targetId"]
        self.session = self._request("Target.attachToTarget", {"targetId": target, "flatten": True}, None)["sessionId"]
        for domain in ("Page", "Runtime", "Network", "Log"):
            self.request(domain + ".enable")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)

    def request(self, method, **parameters):
        return self._request(method, parameters, self.session)

    def _request(self, method, parameters, session):
        self.count += 1
        message = {"id": self.count, "method": method, "params": parameters} | ({"sessionId": session} if session else {})
        os.write(self.out, json.dumps(message).encode() + b"\0")
        deadline = time.monotonic() + 60
        while True:
            while b"\0" not in self.rest:
                if not select.select([self.into], [], [], max(0, deadline - time.monotonic()))[0]:
                    raise TimeoutError(f"the browser does not respond to {method}")
                chunk = os.read(self.into, 1 << 20)
                if not chunk:
                    raise RuntimeError("the browser has exited")
                self.rest += chunk
            text, self.rest = self.rest.split(b"\0", 1)
            response = json.loads(text)
            if response.get("id") == self.count:
                if "error" in response:
                    raise RuntimeError(f"{method}: {response['error']}")
                return response["result"]
            self.events.append(response)

    def open(self, address):
        result = self.request("Page.navigate", url=address)
        if result.get("errorText"):
            raise RuntimeError(f"{address}: {result['errorText']}")

    def value(self, expression):
        result = self.request("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        if "exceptionDetails" in result:
            raise RuntimeError(f"{expression}: {result['exceptionDetails']}")
        return result["result"].get("value")

    def wait(self, expression, seconds=60):
        deadline = time.monotonic() + seconds
        while not self.value(f"Boolean({expression})"):
            if time.monotonic() > deadline:
                raise TimeoutError(f"never true: {expression}\n{self.value('document.body.innerText')}")
            time.sleep(0.1)

    def errors(self):
        """Returns the page's script exceptions and logged errors, including content security policy violations."""
        self.value("1")
        return [event["params"] for event in self.events
                if event["method"] == "Runtime.exceptionThrown" or event["method"] == "Log.entryAdded" and event["params"]["entry"]["level"] == "error"]

    def screenshot(self, path, width=1180, dark=False):
        self.request("Emulation.setEmulatedMedia", features=[{"name": "prefers-color-scheme", "value": "dark" if dark else "light"},
                                                          # Disable color transitions.
                                                          {"name": "prefers-reduced-motion", "value": "reduce"}])
        self.request("Emulation.setDeviceMetricsOverride", width=width, height=800, deviceScaleFactor=1, mobile=width < 600)
        size = self.request("Page.getLayoutMetrics")["cssContentSize"]
        shot = self.request("Page.captureScreenshot", format="png", captureBeyondViewport=True,
                        clip={"x": 0, "y": 0, "width": width, "height": size["height"], "scale": 1})
        with open(path, "wb") as file:
            file.write(base64.b64decode(shot["data"]))
