"""Runs the fault tests for a long time: `make soak SECONDS=1800`. The summary adds up their operations and faults.

For half of the time, members are killed, paused and get disk errors, in clusters of three and five, with and without TLS and a
quota. Then members are replaced, partitioned, and mixed with etcd members.
"""

import pytest

import test_faults
import test_mixed_cluster
import test_partitions

pytestmark = pytest.mark.qualify("soak")


@pytest.mark.parametrize("test, share", [
    pytest.param(test_faults.test_faults_under_load, 1 / 2, id="faults"),
    pytest.param(test_faults.test_replacements_under_load, 1 / 6, id="replacements"),
    pytest.param(test_partitions.test_partitions_under_load, 1 / 6, id="partitions", marks=pytest.mark.network_namespace),
    pytest.param(test_mixed_cluster.test_all_kinds_under_load, 1 / 6, id="mixed")])
def test_soak(scenario, test, share):
    scenario.seconds = max(20, round((scenario.seconds or 1800) * share))
    test(scenario)
