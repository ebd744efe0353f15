#!/usr/bin/env python3
"""Records the objects for `covey-bench kubernetes` in Data/corpus, as a real API server stores them.

usage: record_corpus.py KUBE_APISERVER COVEY

NAME.pb is a stored value. NAME.fields says what the benchmark varies, with offsets into the key followed by the value:

    key KEY
    text ALPHABET LENGTH OFFSET...    an identifier
    time OFFSET...                    a varint of four or more bytes, whose low 21 bits vary
"""

import base64
import calendar
import contextlib
import json
import pathlib
import re
import secrets
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request

import corpus_objects as objects

HERE = pathlib.Path(__file__).resolve().parent
sys.path.insert(0, str(HERE.parent / "Support"))
from harness.cluster import until

CORPUS = HERE / "Data" / "corpus"
STORE, PEER, API_PORT = "http://127.0.0.1:23190", "http://127.0.0.1:23191", 23192
TOKEN = secrets.token_hex(16)
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=ssl._create_unverified_context()))


def api(method, path, body=None, manager="kubelet"):
    headers = {
        "Authorization": "Bearer " + TOKEN, "User-Agent": manager,
        "Content-Type": "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"}
    url = f"https://127.0.0.1:{API_PORT}{path}"
    return json.load(OPENER.open(urllib.request.Request(url, body and json.dumps(body).encode(), headers, method=method)))


def is_ready():
    with contextlib.suppress(OSError):
        return api("GET", "/api/v1/namespaces/kube-node-lease")


def varint(number):
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def record(name, prefix, stored, ids):
    metadata = stored["metadata"]
    ids.uid(metadata["uid"])
    key = "/".join(filter(None, ["/registry", prefix, metadata.get("namespace"), metadata["name"]]))
    response = json.load(OPENER.open(STORE + "/v3/kv/range", json.dumps({"key": base64.b64encode(key.encode()).decode()}).encode()))
    value = base64.b64decode(response["kvs"][0]["value"])
    lines = ["key " + key]

    def add(kind, needle, start=0):
        offsets = [str(match.start() + start) for match in re.finditer(re.escape(needle), key.encode() + value)]
        if offsets:
            lines.append(" ".join([kind, *offsets]))

    for text, parts in ids.parts.items():
        for start, length, alphabet in parts:
            add(f"text {alphabet} {length}", text.encode(), start)
    for seconds, microseconds in sorted(set(re.findall(r'"([-\d]{10}T[:\d]{8})\.?(\d*)Z"', json.dumps(stored)))):
        add("time", varint(calendar.timegm(time.strptime(seconds, "%Y-%m-%dT%H:%M:%S"))))
        if microseconds:
            add("time", varint(int(microseconds) * 1000))
    (CORPUS / (name + ".pb")).write_bytes(value)
    (CORPUS / (name + ".fields")).write_text("\n".join(lines) + "\n")
    print(name, len(value), "bytes")


def record_node(machine, product):
    ids = objects.Identifiers(seed=machine)
    name, family = ids.node_name(), machine.split(".")[0]
    # The API server only tracks the managed fields of an object that had some when it was created.
    node = api("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}})
    for manager, subresource, patch in objects.node_patches(ids, name, machine, product):
        node = api("PATCH", f"/api/v1/nodes/{name}{subresource}", patch, manager)
    record("nodes-" + family, "minions", node, ids)
    owner = {"apiVersion": "v1", "kind": "Node", "name": name, "uid": node["metadata"]["uid"]}
    # A kubelet's lease has no labels. These bring it to the size in the workload model.
    labels = {key: value for key, value in node["metadata"]["labels"].items() if key.startswith("topology.k8s.aws/")}
    lease = api("POST", "/apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases", {
        "metadata": {"name": name, "ownerReferences": [owner], "labels": dict(list(labels.items())[:2])},
        "spec": {"holderIdentity": name, "leaseDurationSeconds": 40, "renewTime": ids.time().replace("Z", ".482913Z")}})
    record("leases-" + family, "leases", lease, ids)


def record_pod(namespace, kind, containers):
    ids, base = objects.Identifiers(seed=namespace), "/api/v1/namespaces/" + namespace
    api("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
    api("POST", base + "/serviceaccounts", {"metadata": {"name": "default"}})
    pod = api("POST", base + "/pods", objects.pod(ids, namespace, kind, containers), "kube-controller-manager")
    name = pod["metadata"]["name"]
    # The API server adds a volume for the service account, whose name has a random suffix.
    ids.parts[pod["spec"]["volumes"][-1]["name"][-5:]] = [(0, 5, objects.NAME)]
    api("POST", f"{base}/pods/{name}/binding", {"metadata": {"name": name}, "target": {"name": ids.node_name()}}, "kube-scheduler")
    pod = api("PATCH", f"{base}/pods/{name}/status", {"status": objects.pod_status(ids, pod["spec"])})
    record("pods-" + containers[0], "pods", pod, ids)
    return pod, ids


def record_event(pod, ids, reason, message):
    metadata, node, now = pod["metadata"], pod["spec"]["nodeName"], ids.time()
    subject = {key: metadata[key] for key in ("name", "namespace", "uid")}
    event = api("POST", "/api/v1/namespaces/%s/events" % metadata["namespace"], {
        "metadata": {"name": metadata["name"] + "." + ids.text(objects.HEX, 16)},
        "involvedObject": {"apiVersion": "v1", "kind": "Pod", "resourceVersion": ids.text(objects.DIGITS, 9), **subject},
        "reason": reason, "message": message.format(node=node, **pod["spec"]["containers"][0]), "type": "Normal", "count": 1,
        "source": {"component": "kubelet", "host": node}, "firstTimestamp": now, "lastTimestamp": now,
        "reportingComponent": "kubelet", "reportingInstance": node})
    record("events-" + reason.lower(), "events", event, ids)


def main(apiserver, covey):
    CORPUS.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
        def start(*command):
            stack.callback(stack.enter_context(subprocess.Popen(command)).kill)

        key, tokens = directory + "/key.pem", pathlib.Path(directory, "tokens.csv")
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True)
        tokens.write_text(TOKEN + ",admin,admin,system:masters\n")
        start(
            covey, "server", f"--data-dir={directory}/data", "--listen-client-urls=" + STORE, "--advertise-client-urls=" + STORE,
            "--listen-peer-urls=" + PEER)
        start(
            apiserver, "--etcd-servers=" + STORE, "--bind-address=127.0.0.1", f"--secure-port={API_PORT}", "--cert-dir=" + directory,
            "--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none", f"--token-auth-file={tokens}",
            "--service-account-issuer=https://corpus", "--service-account-key-file=" + key, "--service-account-signing-key-file=" + key)
        until("the API server is ready", is_ready, 120, 0.2)
        for machine, product in ("p5.48xlarge", "NVIDIA-H100-80GB-HBM3"), ("p5en.48xlarge", "NVIDIA-H200"):
            record_node(machine, product)
        pods = [record_pod(*application) for application in objects.APPLICATIONS]
        record_event(*pods[0], "Scheduled", "Successfully assigned {name} to {node}")
        record_event(*pods[1], "Pulled", 'Container image "{image}" already present on machine')
        record_event(*pods[2], "Created", "Created container: {name}")
        record_event(*pods[3], "Started", "Started container {name}")


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
