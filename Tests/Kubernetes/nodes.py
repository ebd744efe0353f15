"""Hosts with systemd, containerd and a kubelet, on which kubeadm creates control planes."""

import os

from systemdlab.lab import Lab

PACKAGES = [
    "containerd", "runc", "containernetworking-plugins", "conntrack", "iptables", "ebtables", "ethtool", "socat", "kmod"]

# containerd's root is on the host's data disk, because it cannot stack layers on the root file system, which is itself an overlay. A
# host may not lower OOM scores, and has no keyrings.
CONTAINERD = """version = 2
root = "/var/lib/covey/containerd"
[plugins."io.containerd.grpc.v1.cri"]
  restrict_oom_score_adj = true
  sandbox_image = "%s"
[plugins."io.containerd.grpc.v1.cri".cni]
  bin_dir = "/usr/lib/cni"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
  runtime_type = "io.containerd.runc.v2"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
  NoNewKeyring = true
"""

# Only pods on the same host need to reach each other.
NETWORK = """{
  "cniVersion": "0.4.0", "name": "pods", "plugins": [
    {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipam": {"type": "host-local", "subnet": "10.88.0.0/16"}}]
}
"""

# A kubelet sets these sysctls for the whole machine, so bind mounts make them appear to be set already. Hosts get no kernel messages.
KERNEL = """#!/bin/sh -e
ln -sf /dev/null /dev/kmsg
set_already() {
    [ "$(cat /proc/sys/$1)" = $2 ] && return
    mkdir -p /run/kernel
    echo $2 > /run/kernel/$(basename $1)
    mount --bind /run/kernel/$(basename $1) /proc/sys/$1
}
set_already vm/overcommit_memory 1
set_already kernel/panic 10
set_already kernel/panic_on_oops 1
"""

KUBELET = """[Unit]
After=containerd.service
StartLimitIntervalSec=0
[Service]
EnvironmentFile=-/var/lib/kubelet/kubeadm-flags.env
ExecStartPre=/usr/local/sbin/kernel-as-wanted
ExecStart=/usr/bin/kubelet --config=/var/lib/kubelet/config.yaml --kubeconfig=/etc/kubernetes/kubelet.conf \\
    --bootstrap-kubeconfig=/etc/kubernetes/bootstrap-kubelet.conf $KUBELET_KUBEADM_ARGS
Restart=always
RestartSec=1
[Install]
WantedBy=multi-user.target
"""


def lab(identity, directories):
    """Returns a lab whose hosts see `directories` ({name: path}) read-only at /opt/NAME."""
    # Container runtimes must be able to set the sysctls of their network namespace.
    os.environ["SYSTEMD_NSPAWN_API_VFS_WRITABLE"] = "network"
    seen = ["--bind-ro=%s:/opt/%s" % (os.path.realpath(path), name) for name, path in directories.items()]
    return Lab(identity, data_megabytes=8192, packages=PACKAGES, options=["--system-call-filter=add_key keyctl", *seen])


def write(host, path, text, mode="644"):
    host.run(["sh", "-c", 'mkdir -p "$(dirname "$1")" && cat > "$1" && chmod "$2" "$1"', "write", path, mode], input=text)


def use(host, release):
    """Switches to the binaries in /opt/`release`, like a package upgrade."""
    for binary in ("kubelet", "kubeadm", "kubectl"):
        host.run(["ln", "-sf", "/opt/%s/%s" % (release, binary), "/usr/bin/" + binary])


def provision(host, release, pause, archives):
    use(host, release)
    write(host, "/etc/containerd/config.toml", CONTAINERD % pause)
    write(host, "/etc/cni/net.d/10-pods.conflist", NETWORK)
    write(host, "/usr/local/sbin/kernel-as-wanted", KERNEL, "755")
    write(host, "/etc/systemd/system/kubelet.service", KUBELET)
    write(host, "/etc/sysctl.d/pods.conf", "net.ipv4.ip_forward = 1\n")
    host.run(["sysctl", "--quiet", "--load=/etc/sysctl.d/pods.conf"])
    host.run(["systemctl", "daemon-reload"])
    host.run(["systemctl", "enable", "containerd", "kubelet"])
    host.run(["systemctl", "restart", "containerd"])
    for archive in archives:
        host.run(["ctr", "--namespace=k8s.io", "images", "import", archive], timeout=600)
