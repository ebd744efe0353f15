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
    # All drills of the suite belong to the long set.
    is_long: bool = False
    # Keyword arguments for `Lab`.
    lab: dict = field(default_factory=dict)


# Members that are set up manually with systemctl.
MANUAL = Suite("manual", 3, Cluster)
# Members that agents manage, with authentication enabled by the inventory.
FLEET = Suite("fleet", 5, Authenticated)
# Agent-managed members that run upstream etcd, with authentication enabled by a client. Recoveries and migrations keep several copies of
# the data, which need larger disks.
ETCD34 = Suite("etcd-3.4", 4, Upstream, etcd="etcd34", lab=dict(data_megabytes=1024))
ETCD35 = Suite("etcd-3.5", 4, Upstream, etcd="etcd35", is_long=True, lab=ETCD34.lab)
UPSTREAM = (ETCD34, ETCD35)
# Clusters that the commands in a document create. The disks are sparse files, large enough for the default quota.
README = Suite("readme", 4, lab=dict(data_megabytes=16384))
TUTORIAL = Suite("tutorial", 4, lab=README.lab)
# Hosts that Ansible manages, which needs Python on them.
ANSIBLE = Suite("ansible", 3, is_long=True, lab=dict(README.lab, packages=("python3",)))
# An existing etcd cluster that agents adopt.
ADOPTED = Suite("adopted", 4, Adopted, etcd="etcd35", is_long=True)
# The data and the log are on disks of their own.
DISKS = Suite("disks", 4, is_long=True)
# Everything but a backup is lost. Each drill creates its own cluster.
TOTAL_LOSS = Suite("total-loss", 3, Authenticated, is_long=True, lab=dict(data_megabytes=1024, packages=("libcurl4",)))
# A cluster that the release in the directory --previous-release has created.
PREVIOUS = Suite("previous-release", 4, Authenticated, is_long=True)
# Writes docs/transcripts.
TRANSCRIPTS = Suite("transcripts", 4)

SUITES = [MANUAL, FLEET, *UPSTREAM, README, TUTORIAL, ANSIBLE, ADOPTED, DISKS, TOTAL_LOSS, PREVIOUS, TRANSCRIPTS]

under_load = pytest.mark.usefixtures("load")


def runs_on(*suites, brief=None, long=()):
    """Returns a marker that runs a drill once in each suite. The run in the suite `brief` also belongs to the brief set, and the
    runs in the suites `long` belong only to the long set."""
    def parameter(suite):
        marks = [pytest.mark.xdist_group(suite.name)]
        marks += [pytest.mark.long] if suite.is_long or suite in long else []
        marks += [pytest.mark.brief] if suite is brief else []
        return pytest.param(suite, id=suite.name, marks=marks)

    return pytest.mark.parametrize("suite", [parameter(suite) for suite in suites])
