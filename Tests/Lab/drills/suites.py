"""A suite is one lab with one kind of cluster. Its drills share that cluster, because creating one takes longer than most drills."""

from dataclasses import dataclass, field

import pytest

from .adoption import Adopted
from .cluster import Cluster
from .fleet import Authenticated, Fleet
from .upstream import Upstream


@dataclass(eq=False)
class Suite:
    name: str
    hosts: int
    cluster_class: type = Fleet
    # The pytest option that locates the members' etcd binary, if they run etcd.
    etcd: str | None = None
    # The shard of `make qualify` that runs the whole suite, whatever the markers of its drills are.
    shard: str | None = None
    # Each drill gets a new lab.
    is_disposable: bool = False
    # Keyword arguments for `Lab`.
    lab: dict = field(default_factory=dict)


# Members that are set up manually with systemctl.
MANUAL = Suite("manual", 3, Cluster)
# Members that agents manage, with authentication enabled by the inventory.
FLEET = Suite("fleet", 5, Authenticated)
# Agent-managed members that run upstream etcd, with authentication enabled by a client. Recoveries and migrations keep several copies of
# the data, which need larger disks.
ETCD34 = Suite("etcd-3.4", 4, Upstream, etcd="etcd34", shard="drills-etcd", lab=dict(data_megabytes=1024))
ETCD35 = Suite("etcd-3.5", 4, Upstream, etcd="etcd35", shard="drills-etcd", lab=ETCD34.lab)
UPSTREAM = (ETCD34, ETCD35)
# Clusters that the commands in a document create. The disks are sparse files, large enough for the default quota.
README = Suite("readme", 4, lab=dict(data_megabytes=16384))
TUTORIAL = Suite("tutorial", 4, shard="drills-installation", lab=README.lab)
# Bare hosts that a drill makes as untidy as it likes.
SITE = Suite("site", 4, is_disposable=True, lab=dict(data_megabytes=2048, packages=("fish",)))
# Hosts that Ansible manages, which needs Python on them.
ANSIBLE = Suite("ansible", 3, shard="drills-installation", lab=dict(README.lab, packages=("python3",)))
# An existing etcd cluster that agents adopt.
ADOPTED = Suite("adopted", 4, Adopted, etcd="etcd35")
# The same, for drills after which its members are no longer adopted.
ADOPTED_ONCE = Suite("adopted-once", 3, Adopted, etcd="etcd35", shard="drills-etcd", is_disposable=True, lab=ETCD34.lab)
# The data and the log are on disks of their own.
DISKS = Suite("disks", 4, shard="drills-installation")
# Everything but a backup is lost. Each drill creates its own cluster.
TOTAL_LOSS = Suite("total-loss", 3, Authenticated, shard="drills-recovery", lab=dict(data_megabytes=1024, packages=("libcurl4",)))
# A cluster that the release in the directory --previous-release has created.
PREVIOUS = Suite("previous-release", 4, Authenticated, shard="previous-release")
# Writes docs/transcripts.
TRANSCRIPTS = Suite("transcripts", 4, shard="drills-installation")

SUITES = [MANUAL, FLEET, *UPSTREAM, README, TUTORIAL, SITE, ANSIBLE, ADOPTED, ADOPTED_ONCE, DISKS, TOTAL_LOSS, PREVIOUS, TRANSCRIPTS]

under_load = pytest.mark.usefixtures("load")


def runs_on(*suites):
    """Returns a marker that runs a drill once in each suite."""
    def parameter(suite):
        marks = [] if suite.is_disposable else [pytest.mark.xdist_group(suite.name)]
        marks += [pytest.mark.qualify(suite.shard)] if suite.shard else []
        return pytest.param(suite, id=suite.name, marks=marks)

    return pytest.mark.parametrize("suite", [parameter(suite) for suite in suites])
