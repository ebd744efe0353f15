"""The lab's prerequisites. If one is missing, the lab reports it and does nothing. `make test-deps` installs the packages."""

import os
import shutil
import subprocess

from .processes import LabError

# Binary -> Debian package.
BINARIES = {
    "systemd-nspawn": "systemd-container",
    "mmdebstrap": "mmdebstrap",
    "mksquashfs": "squashfs-tools",
    "mkfs.ext4": "e2fsprogs",
    "losetup": "mount",
    "nsenter": "util-linux",
    "ip": "iproute2",
    "nft": "nftables",
    "tc": "iproute2",
    "ssh": "openssh-client",
    "strace": "strace",
    "openssl": "openssl",
    "lintian": "lintian",
}


def missing():
    path = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
    return {binary: package for binary, package in BINARIES.items() if not shutil.which(binary, path=path)}


def reason_to_skip():
    """None when the lab can run here."""
    if os.geteuid() != 0:
        return "it needs root: namespaces, mounts and control groups"
    not_installed = missing()
    if not_installed:
        return f"not installed: {' '.join(sorted(not_installed))} (apt-get install {' '.join(sorted(set(not_installed.values())))})"
    with open("/proc/filesystems") as file:
        known = {line.split()[-1] for line in file}
    for filesystem in ("overlay", "squashfs", "ext4"):
        if filesystem not in known:
            return f"the kernel has no {filesystem}"
    if not os.path.exists("/dev/loop-control"):
        return "the machine has no loop devices"
    probe = subprocess.run(
        ["unshare", "--mount", "--net", "--pid", "--uts", "--ipc", "--fork", "--mount-proc", "true"], capture_output=True, text=True)
    return None if probe.returncode == 0 else f"namespaces are forbidden here: {probe.stderr.strip()}"


def require():
    reason = reason_to_skip()
    if reason:
        raise LabError(reason)
