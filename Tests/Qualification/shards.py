"""The shards of `make qualify`, in the order in which they run. A Python test joins one with `pytest.mark.qualify("NAME")`."""

from dataclasses import dataclass, field

PYTEST = ".deps/venv/bin/pytest -v --tier=$SHARD"
INTEGRATION = PYTEST + " -n 3 --io-threads=3"
DIFFERENTIAL = ".deps/venv/bin/pytest -v -n 2 --io-threads=3 --seed=$SEED --operations=40000 Tests/Integration/test_differential.py"
DRILLS = PYTEST + " -s --seed=$SEED"


@dataclass
class Conda:
    """Packages from conda-forge, and the path among their files that the tests need."""
    packages: str
    path: str


@dataclass
class Shard:
    # Runs in bash, with SHARD, a random SEED, and options for pytest that select the package and its binary.
    command: str
    # Debian packages, besides those of `make test`.
    debian: str = ""
    # By the variable that receives the path. Nothing is installed for a variable that is already set.
    conda: dict[str, Conda] = field(default_factory=dict)
    make_targets: str = ""
    # Variables with the paths of binaries that cannot be installed. Without them, the shard is reported as not run.
    binaries: tuple[str, ...] = ()
    # Keeps temporary files in /dev/shm, as `make test` does for the integration tests.
    is_in_memory: bool = False
    # The time limit.
    minutes: int = 30


KUBERNETES = {"KUBERNETES": Conda("kubernetes=1.34.3", "bin")}
# Later releases of kubeadm start etcd with flags that 3.5 lacks.
KUBERNETES_FOR_ETCD35 = {"KUBERNETES": Conda("kubernetes=1.33.4", "bin")}
KUBERNETES_UPGRADE = {**KUBERNETES_FOR_ETCD35, "KUBERNETES_NEXT": KUBERNETES["KUBERNETES"]}
SERVICES = {"TEST_MINIO": Conda("minio-server=2025.01.20.14.49.07", "bin/minio"), "TEST_VAULT": Conda("vault=2.0.1", "bin/vault")}
OLDEST_GLIBC = {"TEST_OLDEST_GLIBC": Conda("sysroot_linux-64=2.34 libstdcxx-ng=11 libsystemd0", ".")}

SIMULATION = ".build/release/covey-sim --seeds $SEED..$((SEED + 4999))"
OPSIM = ".build/release/covey-opsim"
OPSIM_WITH_DEFECTS = ".build/simulation/debug/covey-opsim"

SHARDS = {
    "lifecycle-1": Shard(DRILLS, conda=KUBERNETES),
    "lifecycle-2": Shard(DRILLS, conda=KUBERNETES),
    "lifecycle-3": Shard(DRILLS, conda=KUBERNETES),
    # One cluster must go through all steps, so this shard cannot be split.
    "lifecycle-large": Shard(DRILLS, conda=KUBERNETES, minutes=60),
    "health-faults": Shard(DRILLS, conda=KUBERNETES, minutes=60),
    "health-quiet": Shard(DRILLS, conda=KUBERNETES, minutes=75),
    "checklist": Shard(DRILLS),
    "clients": Shard(PYTEST, debian="default-jdk-headless", is_in_memory=True),
    "backups": Shard(INTEGRATION, is_in_memory=True),
    "operations": Shard(INTEGRATION, is_in_memory=True),
    "operations-failures": Shard(INTEGRATION, is_in_memory=True),
    "operations-trust": Shard(INTEGRATION, is_in_memory=True),
    "applications": Shard(INTEGRATION, is_in_memory=True),
    "teams": Shard(INTEGRATION, is_in_memory=True),
    "compatibility": Shard(f"{INTEGRATION}; {DIFFERENTIAL}", is_in_memory=True),
    "server-load": Shard(PYTEST + " --io-threads=3", is_in_memory=True),
    "sick-members": Shard(PYTEST + " -s", is_in_memory=True),
    "services": Shard(PYTEST + " -n 2", debian="chromium", conda=SERVICES, is_in_memory=True),
    "drills-membership": Shard(DRILLS),
    "drills-hosts": Shard(DRILLS),
    "drills-networks": Shard(DRILLS, minutes=45),
    "drills-real-hosts": Shard(DRILLS, minutes=45),
    "drills-field-reports": Shard(DRILLS, minutes=45),
    "drills-recovery": Shard(DRILLS, debian="openssh-server", conda={"SEAWEEDFS": Conda("seaweedfs=4.18", "bin/weed")}),
    "drills-remedies": Shard(DRILLS),
    "drills-etcd": Shard(DRILLS),
    "drills-installation": Shard(DRILLS, debian="ansible-core"),
    "previous-release": Shard(f"make previous-release; {DRILLS} --previous-release=.build/previous/selected"),
    "kubernetes": Shard("Tests/Kubernetes/run --tier=$SHARD", conda=KUBERNETES, is_in_memory=True),
    "kubelets-upgrade": Shard(DRILLS, debian="gcc", conda=KUBERNETES_UPGRADE),
    "kubelets-migration": Shard(DRILLS, debian="gcc", conda=KUBERNETES_FOR_ETCD35),
    "kubelets-restore": Shard(DRILLS, debian="gcc", conda=KUBERNETES_FOR_ETCD35, minutes=45),
    "kubelets-adoption": Shard(DRILLS, debian="gcc", conda=KUBERNETES_FOR_ETCD35),
    "etcd36": Shard('Tests/Kubernetes/run --tier=$SHARD --etcd36="$ETCD36"', conda=KUBERNETES, binaries=("ETCD36",), is_in_memory=True),
    "etcd37": Shard(PYTEST + ' -n 2 --etcd36="$ETCD36" --etcd37="$ETCD37"', binaries=("ETCD36", "ETCD37"), is_in_memory=True),
    "oldest-glibc": Shard(PYTEST, conda=OLDEST_GLIBC),
    "arm64": Shard(f"make release-arm64; {PYTEST}", debian="qemu-user-static"),
    "soak": Shard(DRILLS + " --seconds=600 --io-threads=3", is_in_memory=True),
    "memory": Shard(PYTEST + " -n 2 -rfEP", is_in_memory=True, minutes=135),
    "simulation": Shard(SIMULATION, make_targets="tools"),
    "simulation-operations": Shard(f"{OPSIM} --seeds $SEED..$((SEED + 999)) --complete", make_targets="tools", minutes=45),
    "planted-defects-operations": Shard(f"{OPSIM_WITH_DEFECTS} --seeds 1..1000 --break all", make_targets="opsim", minutes=45),
    "simulation-unattended": Shard(f"{OPSIM} --seeds $SEED --unattended 500", make_targets="tools", minutes=45),
    "planted-defects": Shard("Tests/planted-defects.sh .build/release/covey-sim 1..2000", make_targets="tools"),
    "fuzz": Shard("Tests/Fuzz/run.sh all 60", make_targets="tools", is_in_memory=True),
    "address-sanitizer": Shard("Tests/Sanitizers/run.sh address", is_in_memory=True),
    "thread-sanitizer": Shard("Tests/Sanitizers/run.sh thread", is_in_memory=True),
}
