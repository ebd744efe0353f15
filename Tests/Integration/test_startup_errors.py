"""Compares how Covey and etcd 3.5 fail to start. For each command line it compares the exit status and the last log record (level,
message and error), or the first line of output if the flags are invalid."""

import json
import os
import re
import socket
import subprocess
import tempfile

import pytest

from harness.addresses import free_ports

pytestmark = pytest.mark.background

FILES = {
    "scheme.yml": "listen-client-urls: foo://x\n", "duration.yml": "backend-batch-interval: 10m\n",
    "number.yml": "snapshot-count: abc\n",
}


def cases(taken):
    """Maps a name to arguments and environment. PEER and CLIENT are placeholders for free ports. Errors that etcd added or reworded
    after 3.5.1 are not covered."""
    peer, client = "http://127.0.0.1:PEER", "http://127.0.0.1:CLIENT"
    usual = {
        "--data-dir": "data", "--listen-peer-urls": peer, "--initial-advertise-peer-urls": peer, "--initial-cluster":
        "default=" + peer, "--listen-client-urls": client, "--advertise-client-urls": client,
    }

    def with_(*pairs, **env):
        args = dict(usual)
        args.update(zip(pairs[::2], pairs[1::2]))
        flat = []
        for name, value in args.items():
            flat += [name] if value is None else [name, value]
        return flat, env

    secure = client.replace("http:", "https:")
    return {
        "an unknown flag": (["--bogus"], {}),
        "a number": with_("--snapshot-count", "abc"),
        "a boolean": (["--pre-vote=x"], {}),
        "a duration": with_("--grpc-keepalive-timeout", "5"),
        "a word": (["extra"], {}),
        "a cluster state": with_("--initial-cluster-state", "bogus"),
        "an origin without port": with_("--cors", "http://x"),
        "a scheme": with_("--listen-client-urls", "foo://x"),
        "a path": with_("--listen-client-urls", "http://127.0.0.1:1/x"),
        "no port": with_("--listen-client-urls", "http://127.0.0.1"),
        "no advertised URL": (["--data-dir", "data", "--listen-client-urls", client], {}),
        "a name to listen on": with_("--listen-client-urls", "http://foo.com:29000"),
        "no advertised peer host": with_("--initial-advertise-peer-urls", "http://:1"),
        "no advertised client host": with_("--advertise-client-urls", "http://:1"),
        "two ways of bootstrap": with_("--discovery-srv", "x.y"),
        "two others": with_("--discovery", "http://x:1/t"),
        "heartbeat 0": with_("--heartbeat-interval", "0"),
        "election 0": with_("--election-timeout", "0"),
        "election too short": with_("--heartbeat-interval", "500"),
        "election too long": with_("--election-timeout", "60000"),
        "compaction mode": with_("--auto-compaction-mode", "bogus"),
        "retention": with_("--auto-compaction-retention", "abc"),
        "retention below zero": with_("--auto-compaction-retention", "-1"),
        "the old logger": with_("--logger", "capnslog"),
        "another logger": with_("--logger", "x"),
        "two outputs": with_("--log-outputs", "default,stderr"),
        "rotation without a file": with_("--enable-log-rotation", None),
        "no such file": (["--config-file", "nosuch.yml"], {}),
        "a scheme in a file": (["--config-file", "scheme.yml"], {}),
        "a duration in a file": (["--config-file", "duration.yml"], {}),
        "a number in a file": (["--config-file", "number.yml"], {}),
        "not its own name": with_("--name", "n1"),
        "a peer URL not advertised": with_("--initial-cluster", "default=http://127.0.0.1:1"),
        "fewer advertised than listed": with_("--initial-cluster", "default=%s,default=http://127.0.0.1:1" % peer),
        "an advertised URL not listed": with_("--initial-advertise-peer-urls", peer + ",http://127.0.0.1:9"),
        "one URL for two": with_("--initial-cluster", "default=%s,b=%s" % (peer, peer)),
        "a member without URL": with_("--initial-cluster", "default"),
        "a member's scheme": with_("--initial-cluster", "default=foo://x"),
        "https without certificate": with_("--listen-client-urls", secure),
        "a cipher": with_("--cipher-suites", "BOGUS"),
        "a token type": with_("--auth-token", "bogus"),
        "a token without method": with_("--auth-token", "jwt"),
        "a token's key": with_("--auth-token", "jwt,pub-key=/nonexistent,priv-key=/nonexistent,sign-method=RS256"),
        "a client port that is taken": with_("--listen-client-urls", "http://127.0.0.1:%d" % taken),
        "a peer port that is taken": with_("--listen-peer-urls", "http://127.0.0.1:%d" % taken),
        "v2 and not": with_("--enable-v2", None, "--v2-deprecation", "write-only"),
        "nobody to join": with_("--initial-cluster-state", "existing"),
        "a certificate that is not there": with_(
            "--cert-file", "/nonexistent", "--key-file", "/nonexistent", "--listen-client-urls", secure,
            "--advertise-client-urls", secure),
        "a member's certificate that is not there": with_(
            "--peer-cert-file", "/nonexistent", "--peer-key-file", "/nonexistent", "--listen-peer-urls",
            peer.replace("http:", "https:"), "--initial-advertise-peer-urls", peer.replace("http:", "https:"),
            "--initial-cluster", "default=" + peer.replace("http:", "https:")),
        "a certificate that is never valid": with_(
            "--auto-tls", None, "--self-signed-cert-validity", "0", "--listen-client-urls", secure, "--advertise-client-urls",
            secure),
        "a data directory that cannot be": with_("--data-dir", "/proc/nonexistent"),
        "a variable and a flag": with_(ETCD_DATA_DIR="y"),
        "a variable's number": with_(ETCD_SNAPSHOT_COUNT="abc"),
        "a variable's URL": ([], {"ETCD_LISTEN_PEER_URLS": "foo"}),
    }


def startup_error(command, args, env):
    """Runs the server, and returns its exit status and final error."""
    clean = {k: v for k, v in os.environ.items() if not k.startswith(("ETCD", "COVEY"))}
    with tempfile.TemporaryDirectory(prefix="covey-refusals-") as directory:
        for name, text in FILES.items():
            with open(directory + "/" + name, "w") as file:
                file.write(text)
        process = subprocess.Popen(
            command + args, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=directory,
            env=dict(clean, SWIFT_BACKTRACE="enable=no", **env))
        try:
            _, text = process.communicate(timeout=60)
        except subprocess.TimeoutExpired:
            process.kill()
            process.communicate()
            return "does not end", []
    # Whether this message names the embedded struct depends on the Go release that built etcd.
    text = text.replace("configYAML.Config.", "configYAML.")
    records, first = [], None
    for line in text.splitlines():
        try:
            record = json.loads(line)
        except ValueError:
            first = first or line
            continue
        if record.get("level") in ("warn", "error", "fatal"):
            records.append((record["level"], record["msg"], record.get("error", "")))
    if process.returncode == 2:
        return 2, [first]
    # Earlier records are not compared, because the servers log different warnings.
    fatal = [r for r in records if r[0] == "fatal"]
    return process.returncode, fatal or records[-1:] or [first]


@pytest.mark.parametrize("case", cases(taken=0))
def test_startup_error_matches_etcd(env, etcd35, case):
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        args, variables = cases(taken.getsockname()[1])[case]
        peer, client = free_ports(2)
        args = [arg.replace("PEER", str(peer)).replace("CLIENT", str(client)) for arg in args]
        assert startup_error(env.commands["covey"], args, variables) == startup_error([etcd35 + "/etcd"], args, variables)


@pytest.mark.parametrize("etcd", [
    pytest.param("etcd35", marks=pytest.mark.qualify("compatibility")), pytest.param("etcd36", marks=pytest.mark.qualify("etcd37")),
    pytest.param("etcd37", marks=pytest.mark.qualify("etcd37"))])
def test_every_setting_that_etcd_accepts_is_accepted(env, tmp_path, etcd):
    """Gives each flag the values that templates leave behind. A server that has accepted its settings fails at a port that is taken."""
    env.require(etcd)
    usage = subprocess.run([*env.commands[etcd], "--help"], capture_output=True, text=True)
    flags = dict(re.findall(r"^ +--(?!version|config-file)([a-z][-a-z0-9]+)(.*)", usage.stdout + usage.stderr, re.M))
    assert len(flags) > 80

    def is_accepted(kind, arguments):
        done = subprocess.run([*env.commands[kind], *arguments], capture_output=True, text=True, cwd=tmp_path, timeout=60)
        return "address already in use" in done.stderr + done.stdout

    refused = []
    with socket.create_server(("127.0.0.1", 0)) as taken:
        url = "http://127.0.0.1:%d" % taken.getsockname()[1]
        usual = dict.fromkeys(["listen-peer-urls", "listen-client-urls", "advertise-client-urls"], url)
        usual["initial-cluster"] = "default=http://localhost:2380"
        for flag, default in flags.items():
            others = {name: value for name, value in usual.items() if name != flag}
            zero = ["0"] if re.match(r" '?\d", default) else ["false"] if re.match(r" '?(true|false)", default) else []
            empty = ['""', "null"] + (["[]"] if flag in ("log-outputs", "cipher-suites") else [])
            cases = {"--%s=%s" % (flag, value): None for value in ["", *zero]}
            cases.update({"%s: %s" % (flag, value): "file" for value in empty + zero})
            for case, form in cases.items():
                (tmp_path / "file").write_text("".join("%s: %s\n" % pair for pair in others.items()) + case + "\n")
                arguments = ["--config-file=file"] if form else [*("--%s=%s" % pair for pair in others.items()), case]
                if not is_accepted("covey", arguments) and is_accepted(etcd, arguments):
                    refused.append(case)
        assert is_accepted(etcd, ["--%s=%s" % pair for pair in usual.items()])
    assert not refused
