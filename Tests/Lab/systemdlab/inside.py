"""Runs within the lab's namespaces. The "holder" is process 1 there, and the whole lab exits with it. Each host has a supervisor,
which mounts its disks and starts the host again when it reboots.
"""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

from . import cgroups

REBOOT = 133  # nspawn's exit code when the host reboots; with --keep-unit the caller must restart it


def _run(*args):
    subprocess.run([str(word) for word in args], check=True)


def settings(state):
    return json.loads((Path(state) / "lab.json").read_text())


def address(network, host):
    return f"{network}.{10 + int(host[1:])}"


def hold(state):
    """Sets up the network and the mounts, signals readiness, and then reaps children forever."""
    lab = settings(state)
    network = lab["network"]
    for mount_point in ("/run/netns", "/run/lab"):
        os.makedirs(mount_point, exist_ok=True)
        _run("mount", "-t", "tmpfs", "-o", "mode=755", "lab", mount_point)
    _run("hostname", "operator")
    names = "".join(f"{address(network, f'h{number}')} h{number}\n" for number in range(1, 10))
    Path("/run/lab/hosts").write_text("127.0.0.1 localhost\n" + names)
    _run("mount", "--bind", "/run/lab/hosts", "/etc/hosts")
    os.mkdir("/run/lab/base")
    _run("mount", "-t", "squashfs", "-o", "loop,ro", lab["image"], "/run/lab/base")
    _run("ip", "link", "set", "lo", "up")
    _run("ip", "link", "add", "br0", "type", "bridge", "forward_delay", "0")
    _run("ip", "addr", "add", f"{network}.1/24", "dev", "br0")
    _run("ip", "link", "set", "br0", "up")
    signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})
    (Path(state) / "ready").touch()
    while True:
        signal.sigwait({signal.SIGCHLD})
        try:
            while os.waitpid(-1, os.WNOHANG)[0] != 0:
                pass
        except ChildProcessError:
            pass


def _create_network(lab, host):
    """Creates a network namespace that outlives the host, so that a boot needs no set-up and the link can be cut from outside."""
    if os.path.exists(f"/run/netns/{host}"):
        return
    number = host[1:]
    _run("ip", "netns", "add", host)
    _run("ip", "link", "add", f"v{number}", "type", "veth", "peer", "name", "eth0", "netns", host)
    _run("ip", "link", "set", f"v{number}", "master", "br0", "up")
    _run("ip", "-n", host, "addr", "add", f"{address(lab['network'], host)}/24", "dev", "eth0")
    _run("ip", "-n", host, "link", "set", "lo", "up")
    _run("ip", "-n", host, "link", "set", "eth0", "up")


def _provision(lab, host, directory):
    """Creates the host's writable state once: its identity, and a separate data disk that can be filled or slowed down."""
    if (directory / "made").exists():
        return
    upper = directory / "upper"
    (upper / "etc").mkdir(parents=True)
    (directory / "work").mkdir()
    (upper / "etc/hostname").write_text(host + "\n")
    # A stable machine ID keeps the journals of earlier boots attributed to this host.
    identity = subprocess.run(["md5sum"], input=f"{lab['id']}-{host}".encode(), capture_output=True, check=True).stdout
    (upper / "etc/machine-id").write_text(identity.decode().split()[0] + "\n")
    (upper / "etc/hosts").write_text(Path("/run/lab/hosts").read_text())
    (upper / "etc/resolv.conf").touch()
    disk = directory / "data.img"
    with open(disk, "wb") as file:
        file.truncate(lab["dataMegabytes"] << 20)
    _run("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=1,lazy_journal_init=1,nodiscard", disk)
    (directory / "made").touch()


def supervise(state, host):
    """Mounts and boots a host, and restarts it when it reboots. Runs in its own mount namespace."""
    lab = settings(state)
    directory = Path(state) / "hosts" / host
    directory.mkdir(parents=True, exist_ok=True)
    groups = [Path(group) for group in lab["groups"]]
    console = os.open(directory / "console.log", os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
    os.dup2(console, 1)
    os.dup2(console, 2)
    Path("/proc/self/comm").write_text(f"lab:{host}")
    _provision(lab, host, directory)
    root, data = f"/run/lab/{host}", f"/run/lab/{host}.data"
    os.makedirs(root, exist_ok=True)
    os.makedirs(data, exist_ok=True)
    layers = f"lowerdir=/run/lab/base,upperdir={directory}/upper,workdir={directory}/work"
    _run("mount", "-t", "overlay", "covey-lab", "-o", layers, root)
    _run("mount", "-o", "loop", directory / "data.img", data)
    args = [
        "systemd-nspawn", "--quiet", f"--directory={root}", f"--machine={host}", "--register=no", "--keep-unit", "--console=pipe",
        f"--network-namespace-path=/run/netns/{host}", "--capability=CAP_NET_ADMIN", f"--bind={data}:/var/lib/covey",
        "--kill-signal=SIGRTMIN+3", "--link-journal=no", "--resolv-conf=off", "--timezone=off",
        *lab["options"],
    ]
    # cgroup v1 controllers must be made writable before systemd starts.
    args.append("-b" if cgroups.is_unified_only() else "/usr/local/sbin/lab-init")
    while True:
        cgroups.remove(groups, host)
        cgroups.make(groups, host)
        running = subprocess.Popen(args, stdin=subprocess.DEVNULL, preexec_fn=lambda: cgroups.enter(groups, host))
        if running.wait() != REBOOT:
            break


def main(args):
    subcommand, state, *rest = args
    if subcommand == "hold":
        hold(state)
    elif subcommand == "supervise" and len(rest) == 1:
        # This runs in the holder's mount namespace, so that named network namespaces outlive the host.
        _create_network(settings(state), rest[0])
        # Fork twice, so that the holder becomes the parent and the booting command can exit.
        if os.fork() == 0:
            os.setsid()
            if os.fork() == 0:
                script = str(Path(__file__).resolve().parent.parent / "lab")
                unshare = ["unshare", "--mount", "--propagation", "private"]
                os.execvp("unshare", [*unshare, sys.executable, script, "_inside", "mounted", state, *rest])
            os._exit(0)
    elif subcommand == "mounted":
        supervise(state, rest[0])
