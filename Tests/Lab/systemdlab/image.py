"""Builds the file system with which all hosts begin: a minimal Debian with systemd, in a squashfs file that is kept between runs.

It contains what a new host has and what the lab needs, but no library for Covey, which must bring its own. The SSH server is not enabled.
"""

import hashlib
import os
import subprocess
import tempfile
from pathlib import Path

from .processes import LabError, run

SUITE = os.environ.get("LAB_SUITE", "bookworm")
BASE = ["systemd", "systemd-sysv", "dbus", "iproute2", "procps", "openssh-server", "sudo"]

# Units that would only cost time or affect the machine. logind stays, because `systemctl reboot` needs its D-Bus name.
MASKED = """
    apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer
    systemd-timesyncd.service console-getty.service getty@.service getty-static.service dev-hugepages.mount
    sys-fs-fuse-connections.mount systemd-modprobe@.service modprobe@.service systemd-update-utmp.service
    systemd-update-utmp-runlevel.service systemd-firstboot.service postgresql.service postgresql@.service patroni.service
""".split()

# nspawn mounts the v1 controllers read-only; without this every MemoryMax= of a host is silently ignored.
INIT = """#!/bin/sh
for c in /sys/fs/cgroup/*; do
    case $c in */systemd|*/unified) ;; *) [ -f $c/cgroup.procs ] && mount -o remount,bind,rw $c ;; esac
done
exec /lib/systemd/systemd
"""

HOOK = f"""set -e
for unit in {' '.join(MASKED)}; do ln -sf /dev/null "$1/etc/systemd/system/$unit"; done
ln -sf /lib/systemd/system/multi-user.target "$1/etc/systemd/system/default.target"
rm -f "$1"/etc/systemd/system/*.wants/ssh.* "$1"/etc/ssh/ssh_host_*
rm -f "$1/etc/machine-id" "$1/var/lib/dbus/machine-id" "$1/etc/hostname"
mkdir -p "$1/var/log/journal" "$1/usr/local/sbin"
cat > "$1/usr/local/sbin/lab-init" <<'INIT'
{INIT}INIT
chmod 0755 "$1/usr/local/sbin/lab-init" "$1/root"
"""


def directory():
    return Path(os.environ.get("LAB_CACHE", "/var/tmp/covey-lab"))


def path(extra_packages=()):
    """Returns the image's path, which includes a digest of its inputs."""
    digest = hashlib.sha256("\n".join([SUITE, *BASE, *extra_packages, HOOK]).encode()).hexdigest()[:16]
    return directory() / f"base-{SUITE}-{digest}.sqfs"


def mirror():
    """Returns LAB_MIRROR, or the Debian mirror that this machine uses."""
    if "LAB_MIRROR" in os.environ:
        return os.environ["LAB_MIRROR"]
    args = ["apt-get", "indextargets", "--format", "$(REPO_URI)", f"Codename: {SUITE}", "Identifier: Packages"]
    found = run(args).split()
    return found[0] if found else "http://deb.debian.org/debian"


def build(extra_packages=()):
    """Builds the image unless it is cached. `extra_packages` lists additional Debian packages."""
    image = path(extra_packages)
    if image.exists():
        return image
    image.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir="/dev/shm" if os.access("/dev/shm", os.W_OK) else None) as scratch:
        hook = Path(scratch) / "hook"
        hook.write_text(f"#!/bin/sh\n{HOOK}")
        hook.chmod(0o755)
        unfinished = image.with_suffix(f".{os.getpid()}")
        debian = subprocess.Popen(
            [
                # After an interrupt, the removal of the scratch directory must not see the mounts of /sys and /dev/shm in it.
                "unshare", "--mount",
                "mmdebstrap", "--quiet", "--variant=minbase", "--mode=root", f"--include={','.join([*BASE, *extra_packages])}",
                "--dpkgopt=force-unsafe-io", "--dpkgopt=path-exclude=/usr/share/man/*", "--dpkgopt=path-exclude=/usr/share/doc/*",
                "--dpkgopt=path-exclude=/usr/share/locale/*", '--aptopt=Acquire::Languages "none"',
                '--aptopt=APT::Install-Recommends "false"', f"--customize-hook={hook}", "--format=tar", SUITE, "-",
                f"deb {mirror()} {SUITE} main",
            ],
            stdout=subprocess.PIPE, env=dict(os.environ, TMPDIR=scratch))
        packed = subprocess.run(
            ["mksquashfs", "-", unfinished, "-tar", "-comp", "zstd", "-Xcompression-level", "3", "-noappend", "-no-progress", "-quiet"],
            stdin=debian.stdout, stdout=subprocess.DEVNULL)
        debian.stdout.close()
        if debian.wait() != 0 or packed.returncode != 0:
            unfinished.unlink(missing_ok=True)
            raise LabError("the base image could not be built; see the lines above")
        unfinished.rename(image)
    return image
