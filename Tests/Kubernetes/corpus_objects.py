"""Manifests for the benchmark's corpus: pods of six kinds of application, and GPU nodes with the usual add-ons.

Every text that differs between the objects of a real cluster comes from an `Identifiers`, so that the benchmark can replace it.
"""

import json
import random
import time

HEX, DIGITS, NAME = "0123456789abcdef", "0123456789", "bcdfghjklmnpqrstvwxz2456789"
REGISTRY = "registry.us-west-2.example.com"


class Identifiers:
    def __init__(self, seed):
        self.random = random.Random(seed)
        # For each text, its variable parts as (start, length, alphabet).
        self.parts = {}

    def text(self, alphabet, length):
        text = "".join(self.random.choices(alphabet, k=length))
        self.parts[text] = [(0, length, alphabet)]
        return text

    def uid(self, text=None):
        text = text or "-".join("".join(self.random.choices(HEX, k=length)) for length in (8, 4, 4, 4, 12))
        self.parts[text] = [(start, length, HEX) for start, length in ((0, 8), (9, 4), (15, 3), (19, 4), (24, 12))]
        return text

    def address(self):
        text = "10.%d.1%d.1%d" % tuple(self.random.randrange(10, 100) for _ in range(3))
        self.parts[text] = [(start, 2, DIGITS) for start in (3, 7, 11)]
        return text

    def time(self):
        return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() - self.random.randrange(86400)))

    def node_name(self):
        return "i-%s.gpu-training.us-west-2.compute.internal" % self.text(HEX, 17)


def pairs(text, prefix=""):
    """Parses "a=1 b" as {"a": "1", "b": "true"}."""
    return {prefix + word.partition("=")[0]: word.partition("=")[2] or "true" for word in text.split()}


# By name: the command, the port, the environment, and the mounts.
CONTAINERS = {
    "checkout": (
        "java -XX:MaxRAMPercentage=75 -XX:+UseZGC -jar /app/checkout.jar", 8080,
        "SPRING_PROFILES_ACTIVE=production DATABASE_URL=jdbc:postgresql://orders-rw.storage.svc:5432/orders?sslmode=verify-full "
        "PAYMENT_GATEWAY=https://pay.example.net/v2 CART_TTL=45m", "settings=/app/config"),
    "trainer": (
        "torchrun --nnodes=512 --nproc-per-node=8 --rdzv-backend=c10d pretrain.py --micro-batch-size=2 --lr=3e-4 --bf16", 29500,
        "NCCL_DEBUG=WARN NCCL_SOCKET_IFNAME=^lo,docker FI_PROVIDER=efa CUDA_DEVICE_MAX_CONNECTIONS=1 OMP_NUM_THREADS=12 "
        "PYTORCH_CUDA_ALLOC_CONF=expandable_segments:True CHECKPOINT_URI=s3://research-checkpoints/dense-70b",
        "shm=/dev/shm recipe=/workspace/conf"),
    "inference": (
        "python3 -m serving.api --model=/models/chat-8b --tensor-parallel-size=2 --max-model-len=32768 --enable-prefix-caching", 8000,
        "HF_HUB_OFFLINE=1 TOKENIZERS_PARALLELISM=false KV_CACHE_DTYPE=fp8", "weights=/models"),
    "broker": (
        "/opt/kafka/bin/kafka-server-start.sh /etc/kafka/server.properties", 9092,
        "KAFKA_HEAP_OPTS=-Xmx12g KAFKA_PROCESS_ROLES=broker KAFKA_LISTENERS=INTERNAL://:9092,CLIENT://:9094 JMX_PORT=5555 "
        "KAFKA_MIN_INSYNC_REPLICAS=2", "segments=/var/lib/kafka properties=/etc/kafka keystore=/mnt/tls"),
    "executor": (
        "/opt/entrypoint.sh executor", 7079,
        "SPARK_DRIVER_URL=spark://CoarseGrainedScheduler@daily-rollup-driver.analytics.svc:7078 SPARK_EXECUTOR_CORES=4 "
        "SPARK_EXECUTOR_MEMORY=14336m AWS_ROLE_ARN=arn:aws:iam::111122223333:role/warehouse-reader",
        "shuffle=/var/data defaults=/opt/spark/conf"),
    "storefront": (
        "node --enable-source-maps dist/server.js", 3000,
        "NODE_ENV=production REDIS_URL=rediss://sessions.cache.svc:6380/2 ASSET_HOST=https://static.example.com LOCALES=en,de,ja,pt-BR",
        "rendered=/srv/cache"),
    "mesh-proxy": (
        "pilot-agent proxy sidecar --domain=$(POD_NAMESPACE).svc.cluster.local --proxyLogLevel=warning", 15090,
        "CA_ADDR=istiod.istio-system.svc:15012 ISTIO_META_INTERCEPTION_MODE=REDIRECT TRUST_DOMAIN=cluster.local",
        "envoy=/etc/istio/proxy root-cert=/var/run/secrets/istio"),
    "log-shipper": (
        "/fluent-bit/bin/fluent-bit --config=/fluent-bit/etc/main.yaml", 2020,
        "LOKI_HOST=gateway.logging.svc FLUSH_SECONDS=5", "logs=/var/log/app parsers=/fluent-bit/etc"),
    "collector": (
        "/otelcol --config=env:PIPELINE", 4317,
        "OTEL_EXPORTER_OTLP_ENDPOINT=https://traces.observability.svc:4317 GOMEMLIMIT=180MiB", "queue=/var/lib/otelcol"),
}
# The namespace, the owner's kind, and the containers.
APPLICATIONS = [
    ("payments", "ReplicaSet", ["checkout", "mesh-proxy", "collector"]),
    ("research", "Job", ["trainer", "log-shipper", "collector"]),
    ("serving", "ReplicaSet", ["inference", "mesh-proxy", "log-shipper"]),
    ("streaming", "StatefulSet", ["broker", "mesh-proxy", "log-shipper"]),
    ("analytics", "Job", ["executor", "log-shipper", "collector"]),
    ("web", "ReplicaSet", ["storefront", "mesh-proxy", "collector"])]


def container(ids, name, is_sidecar):
    command, port, environment, mounts = CONTAINERS[name]
    resources = pairs("cpu=100m memory=256Mi" if is_sidecar else "cpu=%d memory=%dGi" % tuple(ids.random.sample(range(2, 64), 2)))
    variable, field = ("POD_NAMESPACE", "metadata.namespace") if is_sidecar else ("POD_IP", "status.podIP")
    return {
        "name": name, "image": "%s/%s:git-%s" % (REGISTRY, name, ids.text(HEX, 12)), "command": command.split(),
        "ports": [{"name": name, "containerPort": port}], "resources": {"requests": resources, "limits": resources},
        "env": [{"name": key, "value": value} for key, value in pairs(environment).items()]
        + [{"name": variable, "valueFrom": {"fieldRef": {"fieldPath": field}}}],
        "volumeMounts": [{"name": key, "mountPath": value} for key, value in pairs(mounts).items()],
        "readinessProbe": {"tcpSocket": {"port": port}} if is_sidecar else {"httpGet": {"path": "/healthz/ready", "port": port}},
        "securityContext": {"runAsNonRoot": True, "allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}}


def pod(ids, namespace, kind, names):
    template = ids.text(NAME, 10)
    owner = "%s-%s" % (names[0], template)
    containers = [container(ids, name, name != names[0]) for name in names]
    volumes = [
        {"name": mount["name"], **({"configMap": {"name": mount["name"] + "-" + ids.text(NAME, 10)}} if i else {"emptyDir": {}})}
        for one in containers for i, mount in enumerate(one["volumeMounts"])]
    return {
        "metadata": {
            "name": owner + "-" + ids.text(NAME, 5), "generateName": owner + "-",
            "labels": {
                "pod-template-hash": template, **pairs(f"name={names[0]} part-of={namespace} managed-by=Helm", "app.kubernetes.io/")},
            "annotations": pairs(f"checksum/config={ids.text(HEX, 64)} prometheus.io/scrape"),
            "ownerReferences": [{
                "apiVersion": "batch/v1" if kind == "Job" else "apps/v1", "kind": kind, "name": owner, "uid": ids.uid(),
                "controller": True, "blockOwnerDeletion": True}]},
        "spec": {"containers": containers, "volumes": volumes, "nodeSelector": {"karpenter.sh/nodepool": namespace}}}


def pod_status(ids, spec):
    host, address, started = ids.address(), ids.address(), ids.time()
    return {
        "phase": "Running", "hostIP": host, "hostIPs": [{"ip": host}], "podIP": address, "podIPs": [{"ip": address}], "startTime": started,
        "conditions": [
            {"type": name, "status": "True", "lastTransitionTime": ids.time()}
            for name in ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady")],
        "containerStatuses": [{
            "name": one["name"], "ready": True, "started": True, "restartCount": 0, "state": {"running": {"startedAt": started}},
            "image": one["image"], "imageID": "%s@sha256:%s" % (one["image"].split(":")[0], ids.text(HEX, 64)),
            "containerID": "containerd://" + ids.text(HEX, 64), "resources": one["resources"],
            "allocatedResources": one["resources"]["requests"], "volumeMounts": one["volumeMounts"]} for one in spec["containers"]]}


CPU_FEATURES = """ADX AESNI AMXBF16 AMXINT8 AMXTILE AVX AVX2 AVX512BF16 AVX512BITALG AVX512BW AVX512CD AVX512DQ AVX512F AVX512FP16
    AVX512IFMA AVX512VBMI AVX512VBMI2 AVX512VL AVX512VNNI AVX512VPOPCNTDQ AVXVNNI CLDEMOTE CMPXCHG8 FLUSH_L1D FMA3 FSRM FXSR FXSROPT GFNI
    HYPERVISOR IA32_ARCH_CAP IBPB LAHF MD_CLEAR MOVBE MOVDIR64B MOVDIRI OSXSAVE SERIALIZE SHA SPEC_CTRL_SSBD STIBP SYSCALL SYSEE VAES
    VPCLMULQDQ WAITPKG WBNOINVD X87 XGETBV1 XSAVE XSAVEC XSAVEOPT XSAVES"""
HOST_FEATURES = """cpu-hardware_multithreading cpu-model.family=6 cpu-model.id=143 cpu-model.vendor_id=Intel kernel-config.NO_HZ
    kernel-version.full=6.8.0-1031-aws kernel-version.major=6 kernel-version.minor=8 memory-numa pci-10de.present pci-1d0f.present
    rdma.available rdma.capable storage-nonrotationaldisk system-os_release.ID=ubuntu system-os_release.VERSION_ID=24.04"""
GPU_FEATURES = """cuda.driver-version.full=570.148.08 cuda.driver-version.major=570 cuda.driver-version.minor=148
    cuda.runtime-version.full=12.8 gpu.compute.major=9 gpu.compute.minor=0 gpu.count=8 gpu.family=hopper gpu.memory=81559 gpu.mode=compute
    gpu.replicas=1 gpu.sharing-strategy=none mig.capable mig.strategy=single mps.capable=false vgpu.present=false"""
GPU_COMPONENTS = "container-toolkit dcgm dcgm-exporter device-plugin driver gpu-feature-discovery mig-manager operator-validator"
SYSTEM_IMAGES = "kube-proxy pause cilium ebs-csi-driver node-driver-registrar node-exporter node-problem-detector efa-device-plugin"
KUBELET_CONDITIONS = {
    "MemoryPressure": "kubelet has sufficient memory available", "DiskPressure": "kubelet has no disk pressure",
    "PIDPressure": "kubelet has sufficient PID available", "Ready": "kubelet is posting ready status"}
HEALTH_CONDITIONS = {
    "KernelDeadlock": "no task has been blocked for 120 seconds", "ReadonlyFilesystem": "all local volumes are writable",
    "FrequentKubeletRestart": "fewer than 5 restarts in 20 minutes", "ContainerRuntimeUnhealthy": "containerd responds on its socket",
    "ClockSkew": "chrony is synchronized", "GpuMemWatch": "no uncorrectable ECC errors or pending row remaps",
    "GpuThermalWatch": "temperatures are below the slowdown threshold", "GpuPowerWatch": "no power brake was asserted",
    "GpuPcieWatch": "links run at generation 5 with 16 lanes", "GpuNvlinkWatch": "18 of 18 links are up on each device",
    "GpuInforomWatch": "checksums are valid", "GpuDriverWatch": "kernel module and library versions match",
    "NvswitchFatal": "the fabric manager has finished training", "SysLogsXIDError": "the journal has no critical XID since boot",
    "RdmaLinkFlap": "port counters are stable", "NvmeWear": "spare capacity exceeds 90 percent"}


def conditions(ids, messages):
    heartbeat = ids.time()
    return [{
        "type": name, "status": str(name == "Ready"), "reason": name + "CheckPassed", "message": message, "lastHeartbeatTime": heartbeat,
        "lastTransitionTime": ids.time()} for name, message in messages.items()]


def images(ids):
    """The list of a kubelet with a raised nodeStatusMaxImages. The images of add-ons are the same on all nodes."""
    listed = []
    shared = Identifiers(seed="add-ons")
    repositories = [(shared, "platform/" + name) for name in (GPU_COMPONENTS + " " + SYSTEM_IMAGES).split()]
    while len(repositories) < 72:
        repositories.append((ids, ids.random.choice(APPLICATIONS)[0] + "/" + ids.random.choice(list(CONTAINERS))))
    for source, repository in repositories:
        suffixes = "@sha256:" + source.text(HEX, 64), ":git-" + source.text(HEX, 40)
        names = [f"{host}/{repository}{suffix}" for suffix in suffixes for host in (REGISTRY, "mirror.example.net")]
        listed.append({"names": names, "sizeBytes": source.random.randrange(10**7, 2 * 10**10)})
    return sorted(listed, key=lambda image: -image["sizeBytes"])


def node_patches(ids, name, machine, product):
    """Yields what each component adds to a node, as (field manager, subresource, patch)."""
    instance, zone, address = name.split(".")[0], "us-west-2" + ids.random.choice("abcd"), ids.address()
    yield "kubelet", "", {
        "metadata": {
            "labels": {
                **pairs(f"arch=amd64 os=linux hostname={name}", "kubernetes.io/"), "node.kubernetes.io/instance-type": machine,
                **pairs(f"region=us-west-2 zone={zone}", "topology.kubernetes.io/"),
                **{f"topology.k8s.aws/network-node-layer-{layer}": "nn-" + ids.text(HEX, 17) for layer in (1, 2, 3)}},
            "annotations": {"csi.volume.kubernetes.io/nodeid": json.dumps({"ebs.csi.aws.com": instance, "fsx.csi.aws.com": instance})}},
        "spec": {"providerID": f"aws:///{zone}/{instance}", "taints": [{"key": "nvidia.com/gpu", "effect": "NoSchedule"}]}}
    yield "karpenter", "", {"metadata": {
        "finalizers": ["karpenter.sh/termination"], "annotations": {"karpenter.sh/nodepool-hash": ids.text(DIGITS, 19)},
        "labels": pairs("capacity-type=reserved initialized registered nodepool=research", "karpenter.sh/")}}
    features = {**pairs(CPU_FEATURES, "cpu-cpuid."), **pairs(HOST_FEATURES)}
    gpu = pairs(f"{GPU_FEATURES} gpu.product={product} gpu.clique={ids.uid()} gfd.timestamp=17{ids.text(DIGITS, 8)}", "nvidia.com/")
    yield "nfd-master", "", {"metadata": {
        "labels": {**gpu, **{"feature.node.kubernetes.io/" + key: value for key, value in features.items()}},
        "annotations": {"nfd.node.kubernetes.io/feature-labels": ",".join(sorted([*features, *gpu]))}}}
    yield "gpu-operator", "", {"metadata": {"labels": pairs(GPU_COMPONENTS, "nvidia.com/gpu.deploy.")}}
    yield "hardware-inventory", "", {"metadata": {"annotations": {
        "hardware.example.com/gpus": json.dumps([
            {"uuid": "GPU-" + ids.uid(), "serial": ids.text(DIGITS, 13), "pci": "0000:%x:00.0" % (83 + 17 * i), "numa": i // 4}
            for i in range(8)]),
        "hardware.example.com/interfaces": json.dumps([
            {"id": "eni-" + ids.text(HEX, 17), "device": "rdmap%ds0" % (79 + 4 * i), "guid": ids.text(HEX, 16), "ip": ids.address()}
            for i in range(32)])}}}
    yield "node-problem-detector", "/status", {"status": {"conditions": conditions(ids, HEALTH_CONDITIONS)}}
    capacity = pairs("cpu=192 memory=2097112352Ki ephemeral-storage=29295730Mi hugepages-2Mi=10256Mi pods=110 nvidia.com/gpu=8")
    volumes = ["kubernetes.io/csi/ebs.csi.aws.com^vol-" + ids.text(HEX, 17) for _ in range(4)]
    yield "kubelet", "/status", {"status": {
        "capacity": capacity, "allocatable": {**capacity, "cpu": "191450m", "memory": "2075190560Ki"}, "images": images(ids),
        "conditions": conditions(ids, KUBELET_CONDITIONS), "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
        "addresses": [{"type": "InternalIP", "address": address}, {"type": "Hostname", "address": name}],
        "volumesInUse": volumes, "volumesAttached": [{"name": volume, "devicePath": ""} for volume in volumes],
        "nodeInfo": {
            "machineID": ids.text(HEX, 32), "systemUUID": ids.uid(), "bootID": ids.uid(), "osImage": "Ubuntu 24.04.2 LTS",
            **pairs("kernelVersion=6.8.0-1031-aws containerRuntimeVersion=containerd://2.1.4 kubeletVersion=v1.34.3"),
            **pairs("operatingSystem=linux architecture=amd64")}}}
