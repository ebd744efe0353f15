"""Packs binaries into the images that kubeadm needs, because test machines may not reach a registry."""

import importlib.machinery
import importlib.util
import os
import subprocess
import tempfile

HERE = os.path.dirname(os.path.abspath(__file__))
ROOT = os.path.join(HERE, "../..")
# Distributions link etcd and Kubernetes dynamically.
C_RUNTIME = ["/lib64/ld-linux-x86-64.so.2"] + [
    "/lib/x86_64-linux-gnu/" + name for name in ("libc.so.6", "libdl.so.2", "libpthread.so.0", "libresolv.so.2")]
SERVERS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler")


def builder():
    """Loads the script that builds Covey's own image."""
    path = os.path.join(ROOT, "Units/image/build")
    loader = importlib.machinery.SourceFileLoader("image_build", path)
    module = importlib.util.module_from_spec(importlib.util.spec_from_loader("image_build", loader))
    loader.exec_module(module)
    return module


BUILD = builder()


def stand_in(directory):
    binary = os.path.join(directory, "stand-in")
    subprocess.run(["cc", "-static", "-O1", "-o", binary, os.path.join(HERE, "standin.c")], check=True)
    return binary


def kubeadm(binaries, *args):
    # Discard kubeadm's warnings that this machine is not a node.
    return subprocess.run(
        [os.path.join(binaries, "kubeadm"), *args], check=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True).stdout


def release(binaries):
    return kubeadm(binaries, "version", "--output=short").strip()


def wanted(binaries):
    """Returns the image names that this kubeadm release uses."""
    return kubeadm(binaries, "config", "images", "list", "--kubernetes-version=" + release(binaries)).split()


def pack(binaries, archive, etcd=None):
    """Writes an archive for `ctr images import` with all images of the Kubernetes release in `binaries`. It includes the etcd image if
    `etcd` names a directory with its binaries."""
    with tempfile.TemporaryDirectory(dir=os.path.dirname(archive)) as place:
        files, idle = {}, stand_in(place)
        for name in wanted(binaries):
            binary = name.rsplit("/", 1)[1].split(":")[0]
            if binary in SERVERS:
                files[name] = {"/usr/local/bin/" + binary: os.path.join(binaries, binary)}
            elif binary != "etcd":
                files[name] = {"/" + binary: idle, "/usr/local/bin/" + binary: idle}
            elif etcd:
                files[name] = {"/usr/local/bin/" + part: os.path.join(etcd, part) for part in ("etcd", "etcdctl", "etcdutl")}
        write(archive, os.path.join(place, "layout"), files)


def write(archive, directory, images):
    layout, manifests = BUILD.Layout(directory), []
    for name, files in images.items():
        layer = BUILD.Layer(0)
        for path, file in files.items():
            layer.file(path, BUILD.content(file), 0o755)
        for path in C_RUNTIME:
            layer.file(path, BUILD.content(path), 0o755)
        blob = layout.blob(layer.tar(), "layer.v1.tar")
        config = layout.blob({
            "architecture": "amd64", "os": "linux", "rootfs": {"type": "layers", "diff_ids": [blob["digest"]]},
            "config": {"Env": ["PATH=/usr/local/bin"], "Entrypoint": [next(iter(files))]},
        }, "config.v1+json")
        manifests.append(layout.blob(
            {"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json", "config": config, "layers": [blob]},
            "manifest.v1+json", platform={"architecture": "amd64", "os": "linux"}, annotations={"io.containerd.image.name": name}))
    with open(archive, "wb") as file:
        file.write(layout.finish(manifests, 0))
