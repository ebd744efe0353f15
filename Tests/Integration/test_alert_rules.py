"""promtool unit tests. Each case changes the metrics of a healthy cluster, and lists the page and all other alerts that must fire."""

import json
import pathlib
import re
import subprocess

import pytest

from harness import ROOT
from harness.prometheus import PROMTOOL, RULES

pytestmark = pytest.mark.background

STEPS = 20
HEALTHY = {
    "up": 1, "covey_cluster_health": 0, "covey_cluster_voters_healthy": 3, "covey_cluster_observed_age_seconds": 5,
    "covey_member_running": 1, "covey_member_metrics_up": 1, "etcd_server_has_leader": 1, 'covey_cluster_alarm alarm="CORRUPT"': 0}
ABSENT = dict.fromkeys(HEALTHY)
DOWN, SPARE = ABSENT | {"up": 0}, ABSENT | {"up": 1}
STALE = {"covey_cluster_observed_age_seconds": 500}
RISING = "0+60x%d" % STEPS


def finding(level, code, member=""):
    return {"covey_cluster_health": level, f'covey_cluster_finding code="{code}", member="{member}"': level}


TWO = finding(2, "host.unreachable", "n1") | {"covey_cluster_voters_healthy": 2}
BLIND = finding(4, "host.unreachable", "n2") | {"covey_cluster_voters_healthy": 0}
ALONE = BLIND | {"etcd_server_has_leader": 0}
NO_QUORUM = ALONE | {"covey_cluster_health": 3}


def then(before, after):
    """A host that changes halfway through the test."""
    def half(value):
        return "stale" if value is None else "%sx%d" % (value, STEPS // 2)
    return {name: half((HEALTHY | before)[name]) + " " + half((HEALTHY | after)[name]) for name in HEALTHY}


def one(changes):
    return [changes, {}, {}]


# The hosts, the page, and the other alerts.
CASES = {
    "healthy": ([{}, {}, {}, SPARE], "", ""),
    "agent down": ([DOWN] + 2 * [finding(1, "agent.unreachable", "n1")], "", "AgentDown Degraded"),
    "one agent is blind": (one(BLIND), "", "HostsDisagree"),
    "one host does not reach another": (one(TWO), "", "HostsDisagree"),
    "host down": ([DOWN, TWO, TWO], "AtRisk", "AgentDown"),
    "host cut off": ([ALONE, TWO, TWO], "AtRisk", "HostsDisagree"),
    "two hosts down": ([DOWN, DOWN, ALONE | finding(2, "backup.none", "n3") | BLIND], "NoQuorum", "AgentDown"),
    "no quorum and one agent unknown": ([NO_QUORUM, NO_QUORUM, BLIND], "NoQuorum", "HostsDisagree"),
    "no quorum and one agent stale": ([NO_QUORUM, NO_QUORUM, STALE], "NoQuorum", "AgentObservationStale"),
    "the last host follows": ([DOWN, DOWN, then(NO_QUORUM, DOWN)], "NoQuorum", "AgentDown"),
    "quorum returns": (3 * [then(NO_QUORUM, {})], "", ""),
    "all hosts down": (3 * [then({}, DOWN)], "ClusterUnreachable", "AgentDown"),
    "only a spare is left": (3 * [DOWN] + [SPARE], "ClusterUnreachable", "AgentDown"),
    "all agents blind": (3 * [BLIND], "ClusterUnknown", ""),
    "all agents stale": (3 * [STALE | finding(2, "disk.full", "n1")], "ClusterUnknown", "AgentObservationStale"),
    "no targets": ([], "NotScraped", ""),
    "two findings": (3 * [finding(1, "clock.skew", "n2") | finding(2, "disk.full", "n1")], "AtRisk", "Degraded"),
    "quota reached": (3 * [finding(2, "alarm.nospace") | {'covey_cluster_alarm alarm="NOSPACE"': 1}], "Alarm", ""),
    "corruption": (3 * [NO_QUORUM | {'covey_cluster_alarm alarm="CORRUPT"': 1}], "Alarm", ""),
    "webhook": (one({"covey_webhook_failing": 1}), "", "WebhookFailing"),
    "no member metrics": (one({"covey_member_metrics_up": 0}), "", "MemberMetricsMissing"),
    "stuck operation": (one({"covey_operation_open_seconds": 4000}), "", "OperationStuck"),
    "abandoned operation": (3 * [finding(1, "operation.open") | {"covey_operation_open_seconds": 4000}], "", "Degraded"),
    "elections": (one({"etcd_server_leader_changes_seen_total": RISING}), "", "ManyElections"),
    "proposals": (one({"etcd_server_proposals_failed_total": RISING}), "", "ProposalsFail"),
    "drift for a day": (one({"covey_cluster_differences": 1}), "", "InventoryDiffers"),
    "paused for a day": (one({"covey_cluster_paused": 1}), "", "Paused"),
}


def series(cluster, hosts):
    for index, changes in enumerate(hosts):
        for key, value in (HEALTHY | changes).items():
            name, _, label = key.partition(" ")
            if value is not None:
                yield {
                    "series": f'{name}{{job="covey-{cluster}", cluster="{cluster}", instance="{cluster}{index}", {label}}}',
                    "values": value if isinstance(value, str) else f"{value}x{STEPS}"}


@pytest.mark.parametrize("case", CASES)
def test_alerts(case, tmp_path):
    hosts, pages, others = CASES[case]
    minutes = 90 if case.endswith("for a day") else 1
    # Pages are counted over the whole time, so that neither a second nor a passing one is missed.
    checks = [
        ('count by (alertname) (ALERTS{alertstate="firing", severity="critical"})', pages),
        ('count by (alertname) (count_over_time(ALERTS{alertstate="firing", severity="critical"}[2d]))',
         "NoQuorum" if case == "quorum returns" else pages),
        ('group by (alertname) (ALERTS{alertstate="firing", severity!="critical"})', others)]
    test = {
        "interval": f"{minutes}m",
        # A healthy cluster beside it must hide nothing.
        "input_series": [*series("main", hosts), *series("other", one({}) if hosts else [])],
        "promql_expr_test": [
            {"expr": expression, "eval_time": f"{minutes * STEPS}m",
             "exp_samples": [{"labels": '{alertname="Covey%s"}' % name, "value": 1} for name in names.split()]}
            for expression, names in checks]}
    file = tmp_path / "test.json"
    file.write_text(json.dumps({"rule_files": [str(RULES)], "evaluation_interval": f"{minutes}m", "tests": [test]}))
    subprocess.run([PROMTOOL, "test", "rules", file], check=True)


def test_every_rule_has_a_case_and_a_runbook():
    names = re.findall(r"alert: Covey(\w+)", RULES.read_text())
    assert set(names) == {name for _, pages, others in CASES.values() for name in pages.split() + others.split()}
    runbooks = "docs/how-to/alert-runbooks.md"
    assert re.findall(r"runbook_url: (.*)", RULES.read_text()) == [f"{runbooks}#covey{name.lower()}" for name in names]
    assert re.findall(r"(?m)^### Covey(\w+)", pathlib.Path(ROOT, runbooks).read_text()) == names
