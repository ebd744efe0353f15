"""Replays recorded etcdctl invocations and compares the output: Covey's etcdctl against etcd, and etcd's etcdctl against Covey.

No binaries of etcd 3.6 and 3.7 can be installed, so their recordings run Covey's tools against Covey's server at that compatibility
version. Every line of a recording is one invocation (Tests/Unit/Etcdctl/Data/README.md). Expected differences are listed in
`DEVIATIONS` with their reasons; any other difference fails the test.
"""

import base64
import http.client
import json
import os
import re
import shlex
import signal
import subprocess
import tempfile
import time
import urllib.request

import pytest

from harness import ROOT
from harness.addresses import free_port, reserve
from harness.environment import ETCD351, installed
from harness.checks import Failure
from harness.cluster import until

# The recordings contain fixed ports, so one worker runs these tests one after another.
pytestmark = [pytest.mark.background, pytest.mark.xdist_group("recorded_ports"), pytest.mark.thorough]

# Intentional differences, as sequence number -> reason. A listed difference that no longer occurs also fails the test.
DEVIATIONS = {
    "single-node-3.5.1.jsonl": {
        144: "comparing leases works; 3.5.1 crashes",
        417: "offline defragmentation belongs to `covey util`; the flag is deprecated",
    },
}
# For the recordings of 3.6 and 3.7, where both server and tools are Covey's.
LATER_DEVIATIONS = {
    144: "comparing leases works; etcdctl crashes",
    412: "a directory of ours has no such file",
    500: "the error names the word that was given; etcdctl names another flag's",
    517: "the error names the flag as it is called",
    518: "the error names the flag as it is called",
    528: "hashkv does not write to the file",
    538: "the storage version of our directories follows the cluster's by itself",
    539: "the same",
    541: "the same",
    542: "the same",
    543: "the same",
    544: "the same",
    546: "a directory of ours has no such file",
}
DEVIATIONS["single-node-3.6.14.jsonl"] = {**LATER_DEVIATIONS, 345: "AuthStatus needs no authentication, as in 3.7"}
DEVIATIONS["single-node-3.7.1.jsonl"] = {
    **{seq: reason for seq, reason in LATER_DEVIATIONS.items() if seq != 541},
    537: "the same",
    540: "the same",
    554: "the error names the process that holds the directory; etcdutl crashes",
}
# Intentional differences when etcd's etcdctl runs against Covey's server.
SERVER_DEVIATIONS = {
    "single-node-3.5.1.jsonl": {
        345: "AuthStatus needs no authentication, as in 3.7",
        361: "while auth is on the member list wants a user, as in 3.5.29",
        385: "a learner whose URL was changed stays a learner; 3.5.1 counts it among the voters then",
    },
}
# Masks that the recordings lack: file sizes, and a two-second lease that may have expired.
MORE_MASKS = {seq: ["db-size"] for seq in range(395, 399)} | {seq: ["lease-count"] for seq in range(215, 219)}
# Additional masks for 3.6 and 3.7. The hash of a store with leases depends on the lease IDs.
LATER_MASKS = {
    "db-size": r'\d+%|"DBSizeInUse" : \d+',
    "raft-counters": r"(?<=#raft-counters, #raft-counters, )\d+|(?<=[|│])( +\d+ [|│]){3}",
    "kv-hash": r"\b\d{8,10}\b",
}
# Log lines on stderr, which are removed before the comparison.
STDERR_NOISE = re.compile(r"(?m)^(\{\"level\".*|\d{4}[-/]\d\d[-/]\d\d.*|(WARNING|INFO|ERROR): .*|stty: .*)\n?")
VERSION = re.compile(r"\b3\.5\.\d+\b")


def in_any_order(text):
    """Sorts member lists. They are ordered by ID, and the ID of an added member is random."""
    if "\x00" < text[:1] < " ":
        return "".join(sorted(text))
    member = re.compile(r'\{"ID":[^{}]*\}')
    members = iter(sorted(member.findall(text)))
    text = member.sub(lambda _: next(members), text)
    return re.sub(
        '(?m)^(ETCD_INITIAL_CLUSTER=")(.*)"$', lambda line: line[1] + ",".join(sorted(line[2].split(","))) + '"', text)


def recorded(path):
    """Returns the header and records of a recording. A recording with a `base` stores only its differences from that file."""
    with open(path) as lines:
        header, *records = [json.loads(line) for line in lines]
    for record in records:
        for stream in ("stdout", "stderr"):
            for name, text in header.get("texts", {}).items():
                if stream in record:
                    record[stream] = record[stream].replace("${text:%s}" % name, text)
    if "base" not in header:
        return header, records
    below, older = recorded(os.path.join(os.path.dirname(path), header["base"]))
    outputs = ("stdout", "stdout_b64", "stderr", "exit")
    merged = {record["seq"]: record for record in older}
    for record in records:
        call = {k: v for k, v in merged.get(record["seq"], {}).items() if k not in outputs}
        merged[record["seq"]] = {**call, **record}
    return {**below, **header}, [merged[seq] for seq in sorted(merged)]


class Replay:
    def __init__(self, server_command, tool, recordings):
        self.server_command, self.recordings = server_command, recordings
        self.header, self.records = recorded(recordings)
        # The compatibility version of the tools. For 3.5 it is not set, because the tools detect it from the server.
        version = re.search(r"-(3\.\d+)\.\d+\.jsonl$", recordings)[1]
        self.version = version if "base" in self.header else None
        self.masks = {name: mask for name, mask in self.header["masks"].items() if "regex" in mask}
        # Lease IDs are random, and can have fewer digits than the recorded ones.
        if "lease-id" in self.masks:
            mask = self.masks["lease-id"]
            mask["regex"] = mask["regex"].replace("[0-9a-f]{16}", "[0-9a-f]{13,16}").replace(r"\d{18,19}", r"\d{16,19}")
        self.captures = {}
        self.directory = tempfile.mkdtemp(prefix="ctl-replay-")
        self.binary = os.path.join(self.directory, "bin", "etcdctl")
        os.mkdir(os.path.dirname(self.binary))
        for name in ("etcdctl", "etcdutl"):
            os.symlink(os.path.abspath(tool), os.path.join(os.path.dirname(self.binary), name))

    def server_argv(self):
        binary, *args = shlex.split(self.server_command)
        return [os.path.abspath(binary)] + args

    # Member IDs derive from the advertised peer URL, so it is kept. The client port is replaced by a free one with as many digits.
    def start_server(self):
        argv = self.server_argv() + self.header["server_argv"][1:]
        url = argv[argv.index("--listen-client-urls") + 1]
        self.ports = (url.rsplit(":", 1)[1], str(free_port()))
        for option in ("--listen-client-urls", "--advertise-client-urls"):
            argv[argv.index(option) + 1] = self.with_actual_ports(argv[argv.index(option) + 1])
        argv[argv.index("--listen-peer-urls") + 1] = f"http://127.0.0.1:{free_port()}"
        # At the default cost, a login on a busy machine takes longer than etcdctl's dial timeout.
        self.server = subprocess.Popen(
            argv + ["--log-level", "error", "--unsafe-no-fsync", "--bcrypt-cost=4"], cwd=self.directory,
            stdout=subprocess.DEVNULL, stderr=open(os.path.join(self.directory, "server.log"), "w"))
        url = argv[argv.index("--listen-client-urls") + 1]
        host, port = url.split("//")[1].split(":")
        for _ in range(200):
            try:
                with urllib.request.urlopen(f"http://{host}:{port}/health", timeout=5) as page:
                    if page.status == 200:
                        return
            except (OSError, http.client.HTTPException):
                if self.server.poll() is not None:
                    break
                time.sleep(0.05)
        raise Failure("the server did not start: " + open(os.path.join(self.directory, "server.log")).read()[-2000:])

    def with_actual_ports(self, text):
        return text.replace(":" + self.ports[0], ":" + self.ports[1])

    def substitute(self, text):
        text = self.with_actual_ports(text)
        return re.sub(r"\$\{(\w+)\}", lambda m: self.captures.get(m.group(1), m.group(0)), text)

    def start(self, argv, environment, stdin, out=subprocess.PIPE, error=subprocess.PIPE, tool="etcdctl"):
        if self.version:
            environment = {"ETCDCTL_COMPATIBILITY_VERSION": self.version, "ETCDUTL_COMPATIBILITY_VERSION": self.version, **environment}
            # Covey's data directories have no such file; the tools take the directory itself.
            argv = [word.replace("/member/snap/db", "") for word in argv]
        return subprocess.Popen(
            [os.path.join(os.path.dirname(self.binary), tool)] + [self.substitute(word) for word in argv], cwd=self.directory,
            env={"PATH": os.environ["PATH"], "HOME": self.directory, "ETCDCTL_API": "3", **environment},
            stdin=stdin, stdout=out, stderr=error)

    def run(self, record):
        environment = {name: self.substitute(value) for name, value in record.get("env", {}).items()}
        if not record.get("streaming"):
            feed = self.substitute(record.get("stdin", "")).encode()
            process = self.start(
                record["argv"], environment, subprocess.PIPE if feed else subprocess.DEVNULL, tool=record.get("tool", "etcdctl"))
            try:
                out, error = process.communicate(feed or None, timeout=60)
            except subprocess.TimeoutExpired:
                process.kill()
                out, error = process.communicate()
                return out, error, "time-out"
            return out, error, process.returncode
        return self.run_streaming(record, environment)

    def run_streaming(self, record, environment):
        feed = self.substitute(record.get("stdin", "")).encode()
        wanted = len(self.recorded(record, "stdout"))
        watchers = self.watchers() + max(1, feed.count(b"watch "))
        files = [open(os.path.join(self.directory, name), "w+b") for name in ("streaming.out", "streaming.err")]
        process = self.start(
            record["argv"], environment, subprocess.PIPE if feed else subprocess.DEVNULL, files[0], files[1])
        if feed:
            process.stdin.write(feed)
            process.stdin.flush()
            if record.get("stop_signal") == "none":
                process.stdin.close()
                process.stdin = None
        if "watch" in record["argv"] or "-l" in record["argv"]:
            self.wait(process, lambda: self.watchers() >= watchers)
        for during in record.get("during", []):
            self.start(during["argv"], {}, subprocess.DEVNULL).communicate()
        self.wait(process, lambda: os.path.getsize(files[0].name) >= wanted)
        status = None
        # A command that failed in the recording exited before the signal was sent, and may take longer to fail now.
        ends_itself = record["exit"] > 0
        if record.get("stop_signal") not in (None, "none") and not ends_itself and process.poll() is None:
            process.send_signal(getattr(signal, record["stop_signal"]))
        try:
            # Keep standard input open until the process has exited, because EOF would change its behavior.
            process.wait(timeout=60)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            status = "time-out"
        if process.stdin:
            process.stdin.close()
        texts = []
        for file in files:
            file.seek(0)
            texts.append(file.read())
            file.close()
        return texts[0], texts[1], process.returncode if status is None else status

    def wait(self, process, condition, seconds=15):
        """Waits until the condition holds, the process exits or the time is up. The comparison then reports any missing output."""
        end = time.monotonic() + seconds
        while process.poll() is None and time.monotonic() < end and not condition():
            time.sleep(0.02)

    def watchers(self):
        """Returns the server's number of watchers, from its metrics."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.ports[1]}/metrics") as page:
            for line in page.read().decode().split("\n"):
                if line.startswith("etcd_debugging_mvcc_watcher_total "):
                    return int(float(line.split()[1]))
        return 0

    def masked(self, data, record, stream):
        text = data.decode("utf-8", "surrogateescape")
        if hasattr(self, "ports"):
            text = text.replace(":" + self.ports[1], ":" + self.ports[0])
        if stream == "stderr":
            text = STDERR_NOISE.sub("", text)
        names = record.get("nondeterministic", []) + MORE_MASKS.get(record["seq"], [])
        for name in names:
            mask = self.masks.get(name)
            if mask and mask["stream"] in ("any", stream):
                text = re.sub(mask["regex"], "#" + name, text)
            if self.version:
                text = re.sub(LATER_MASKS.get(name, "(?!)"), "#" + name, text)
        if "hash" in names and stream == "stdout" and {"snapshot", "status"} <= set(record.get("argv", [])):
            # The hash is printed without leading zeros, which the recorded mask does not allow for.
            text = re.sub(r"\b[0-9a-f]{4,7}\b(?= *[|,│])", "#hash", text, count=1)
        if "lease-count" in names:
            text = re.sub(r"found \d leases|(,?\{\"id\":|\n?(\"ID\" : )?)#lease-id\}?", "", text)
        if "added-member-id" in record.get("nondeterministic", []) and "\x00" < text[:1] < " ":
            text = re.sub(".\x08[\u0080-\U0010ffff]{1,10}[\x00-\x7f]?\x1a", "#id", text)
        text = VERSION.sub("3.5.x", text)
        if "added-member-id" in record.get("nondeterministic", []):
            text = in_any_order(text)
        lines = text.split("\n")
        # The width of a table depends on its contents. Padding is removed before sorting, or a shorter ID would change the order.
        if set(record.get("nondeterministic", [])) & {"timing", "db-size", "raft-counters", "added-member-id", "hash", "kv-hash"}:
            lines = [re.sub(r"[-+ ─┬┼┴]{2,}", " ", line) for line in lines]
        if {"order", "key-order", "member-order", "leader", "added-member-id"} & set(record.get("nondeterministic", [])):
            lines = sorted(lines)
        if "key-order" in record.get("nondeterministic", []):
            lines = ["".join(sorted(line)) for line in lines]
        return "\n".join(lines)

    def recorded(self, record, stream):
        if stream + "_b64" in record:
            return base64.b64decode(record[stream + "_b64"])
        return record.get(stream, "").encode("utf-8", "surrogateescape")

    def differences(self, record, out, error, code):
        found = []
        loose = record.get("nondeterministic", [])
        if code != record["exit"] and not ("exit" in loose and code in (-2, 3, record["exit"])):
            found.append(("exit", record["exit"], code))
        for stream, data in (("stdout", out), ("stderr", error)):
            if stream in loose or ("pointer" in loose and stream == "stderr"):
                continue
            want = self.masked(self.recorded(record, stream), record, stream)
            have = self.masked(data, record, stream)
            if want != have:
                found.append((stream, want, have))
        return found

    def all(self):
        ours = self.server_command.endswith(" server") and not self.version
        known = (SERVER_DEVIATIONS if ours else DEVIATIONS).get(os.path.basename(self.recordings), {})
        run = bad = 0
        for record in self.records:
            if record.get("tool", "etcdctl") != "etcdctl" and not self.version:
                continue
            self.before(record["seq"])
            out, error, code = self.run(record)
            for name, pattern in record.get("capture", {}).items():
                # An ID with fewer digits is padded with spaces.
                match = re.search(pattern.replace("Member (", "Member +("), out.decode("utf-8", "replace"))
                if match:
                    self.captures[name] = match.group(1)
                    if name == "MEM4D":
                        self.captures["MEM4"] = format(int(match.group(1)), "x")
            run += 1
            found = self.differences(record, out, error, code)
            seq = record["seq"]
            if seq in known:
                if not found:
                    bad += 1
                    print(f"{seq}: no longer deviates, but should: {known[seq]}")
                continue
            if found:
                bad += 1
                print(f"--- {seq}: {record['argv']}")
                for stream, want, have in found:
                    print(f"  {stream} wanted: {want!r}\n  {stream} got:    {have!r}")
        print(f"{run} invocations, {bad} differ, {len(known)} known deviations")
        return bad

    def before(self, seq):
        """Reproduces what was done outside the recording before invocation `seq`."""


class ClusterReplay(Replay):
    """Replays against three members. The initial leader is the recorded one: m1, unless the header names another."""

    ports_of = {"3e97691411bfe19f": "27790", "138901faa9c73b71": "27791", "6383df67dba3b448": "27792"}

    def start_server(self):
        self.clients = {str(27790 + n): str(free_port()) for n in range(3)}
        self.members = []
        until("no other replay uses the recorded peer ports", lambda: reserve("recorded ports"), 120, 0.5)
        initial = ",".join(f"m{n}=http://127.0.0.1:{27800 + n}" for n in range(3))
        for n in range(3):
            client = f"http://127.0.0.1:{self.clients[str(27790 + n)]}"
            self.members.append(subprocess.Popen(
                self.server_argv() + ["--name", f"m{n}", "--data-dir", f"m{n}.etcd",
                 "--listen-client-urls", client, "--advertise-client-urls", client,
                 "--listen-peer-urls", f"http://127.0.0.1:{27800 + n}",
                 "--initial-advertise-peer-urls", f"http://127.0.0.1:{27800 + n}",
                 "--initial-cluster", initial, "--initial-cluster-token", "rec3", "--log-level", "error",
                 "--unsafe-no-fsync"] + (["--quota-backend-bytes", "16777216"] if self.version else []),
                cwd=self.directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))
        every = "--endpoints=" + ",".join(f"127.0.0.1:{27790 + n}" for n in range(3))
        for _ in range(100):
            if self.tool([every, "put", "ready", "1"]).returncode == 0:
                break
        self.tool([every, "del", "ready"])
        # Those writes need only two members, but the first recorded invocation queries all three.
        for _ in range(20):
            if self.tool([every, "endpoint", "status"]).returncode == 0:
                break
        leader = self.header.get("leader", "138901faa9c73b71")
        self.tool([every, "move-leader", leader])
        follower = next(member for member in self.ports_of if member != leader)
        self.captures = {"FOLEP": self.with_actual_ports("127.0.0.1:" + self.ports_of[follower]), "FOLLOWER": follower}

    def with_actual_ports(self, text):
        for recorded, port in getattr(self, "clients", {}).items():
            text = text.replace(":" + recorded, ":" + port)
        return text

    def masked(self, data, record, stream):
        text = data.decode("utf-8", "surrogateescape")
        for recorded, port in self.clients.items():
            text = text.replace(":" + port, ":" + recorded)
        if stream == "stderr":
            text = STDERR_NOISE.sub("", text)
        if self.version and "alarm:" in text:
            # From 3.7 on, the spacing in protobuf text output is randomized.
            text = re.sub(r'  alarm:', " alarm:", text)
            text = re.sub(r'alarm:NOSPACE (?=[],"])', "alarm:NOSPACE", text)
        if "leader" in record["nondeterministic"]:
            text = re.sub(r"true|false", "#bool", text)
        if record["seq"] < 17 or 24 <= record["seq"] <= 37:
            # The readiness check above added two revisions.
            text = re.sub(r'("[Rr]evision" ?: ?)\d+', r"\1#", text)
        if record["seq"] in (9, 10, 11):
            text = re.sub(r'\b\d{8,10}\b|"compact_revision":-?\d+|[-+ ]+', "#", text)
            text = re.sub(r'("hash_revision":|,#|[│|]#)[13]\b', r"\1", text)
        if record["seq"] == 35:
            text = re.sub(r"\d+", "#", text)
        if record["seq"] in (16, 27):
            text = ""
        if record["seq"] == 36:
            text = "\n".join(sorted(text.split("\n")))
        if record["seq"] in (13, 25):
            text = re.sub(r'"member_id":\d+', "#", text)
        if record["seq"] in (15, 25, 26):
            text = "\n".join(line for line in text.split("\n") if "MemberID" not in line)
        if record["seq"] == 25 or 31 <= record["seq"] <= 34:
            text = re.sub(r'"?memberID"?:\d+', "memberID:#", text)
        if record["seq"] in (3, 31, 34, 39):
            text = re.sub(r"(\d+,? \|? *){3}", "# ", text)
        text = re.sub(r'("raft_term":|"RaftTerm" : )\d+', r"\1#", text)
        if record["seq"] == 6:
            text = "\n".join(sorted(re.split(r"(?=\{)|[],]", text)))
        return super().masked(text.encode("utf-8", "surrogateescape"), record, stream)

    def tool(self, argv, feed=None):
        return subprocess.run(
            [self.binary] + [self.with_actual_ports(word) for word in argv], input=feed, capture_output=True, timeout=60,
            cwd=self.directory)

    def before(self, seq):
        if seq == 23:
            # Filling the stores does not reliably raise the alarm on every member, so raise the alarms explicitly.
            for n in range(10):
                self.tool(["--endpoints=127.0.0.1:27790", "put", f"big{n}", "x"])
            for member in self.header.get("out_of_space", self.ports_of):
                alarm = json.dumps({"action": "ACTIVATE", "memberID": str(int(member, 16)), "alarm": "NOSPACE"}).encode()
                urllib.request.urlopen(self.with_actual_ports("http://127.0.0.1:27790/v3/maintenance/alarm"), alarm).read()
        if seq == 38:
            for member in self.members[1:]:
                member.terminate()
                member.wait()


@pytest.fixture
def etcd351():
    """The directory with the release that made the recordings."""
    return installed(ETCD351, "make deps")


def replay(server_command, tool, recording):
    kind = ClusterReplay if "cluster" in recording else Replay
    session = kind(server_command, tool, os.path.join(ROOT, "Tests/Unit/Etcdctl/Data", recording + ".jsonl"))
    session.start_server()
    differences = session.all()
    assert differences == 0, "%d invocations differ; see the output" % differences


@pytest.mark.parametrize("recording", ["single-node-3.5.1", "cluster3-3.5.1"])
def test_coveys_etcdctl_against_etcd(env, etcd351, recording):
    replay(etcd351 + "/etcd", env.covey, recording)


@pytest.mark.parametrize("recording", ["single-node-3.5.1", "cluster3-3.5.1"])
def test_etcds_etcdctl_against_covey(env, etcd351, recording):
    replay(env.server, etcd351 + "/etcdctl", recording)


@pytest.mark.parametrize("recording", ["single-node-3.6.14", "single-node-3.7.1", "cluster3-3.6.14", "cluster3-3.7.1"])
@pytest.mark.qualify("compatibility")
def test_later_compatibility_versions(env, recording):
    version = recording.rsplit("-", 1)[1][:3]
    replay(env.server + " --compatibility-version " + version, env.covey, recording)
