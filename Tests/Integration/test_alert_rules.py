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
    "up": 1, "covey_cluster_health": 0, "covey_cluster_voters": 3, "covey_cluster_voters_healthy": 3, "covey_cluster_quorum": 2,
    "covey_cluster_observed_age_seconds": 5, "covey_member_running": 1, "covey_member_metrics_up": 1, "etcd_server_has_leader": 1,
    'etcd_network_active_peers Remote="a"': 1, 'etcd_network_active_peers Remote="b"': 1, 'covey_cluster_alarm alarm="CORRUPT"': 0,
    'covey_member_problem problem="disk.full"': 0, "covey_backup_age_seconds": 60, "covey_backup_interval_seconds": 3600,
    "covey_operation_epoch": 1, "etcd_server_quota_backend_bytes": 100, "etcd_mvcc_db_total_size_in_bytes": 50}
ABSENT = dict.fromkeys(HEALTHY)
DOWN, SPARE = ABSENT | {"up": 0}, ABSENT | {"up": 1}
STOPPED = {"covey_member_running": 0, "covey_member_metrics_up": 0, "etcd_server_has_leader": None}
TWO = {"covey_cluster_health": 2, "covey_cluster_voters_healthy": 2}
BLIND = {"covey_cluster_health": 4, "covey_cluster_voters_healthy": 0}
ALONE = BLIND | {"etcd_server_has_leader": 0}
NO_QUORUM = ALONE | {"covey_cluster_health": 3}
STALE = {"covey_cluster_observed_age_seconds": 500}
RISING = "0+60x%d" % STEPS
SLOW_SYNCS = {'etcd_disk_wal_fsync_duration_seconds_bucket le="%s"' % limit: RISING for limit in ("1", "+Inf")}


def problems(*names):
    return {'covey_member_problem problem="%s"' % name: 1 for name in names}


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
    "agent down": (one(DOWN), "", "AgentDown"),
    "one agent is blind": (one(BLIND), "", "LinkBroken"),
    "peer link broken": (one({'etcd_network_active_peers Remote="a"': 0}), "", "LinkBroken"),
    "host down": ([DOWN, TWO, TWO], "ToleranceZero", "AgentDown MembersDown"),
    "host cut off": ([ALONE, TWO, TWO], "ToleranceZero", "MembersDown"),
    "one of five down": (
        [DOWN] + 4 * [{"covey_cluster_voters": 5, "covey_cluster_voters_healthy": 4, "covey_cluster_quorum": 3}], "", "AgentDown MembersDown"),
    "single voter": ([{"covey_cluster_voters": 1, "covey_cluster_voters_healthy": 1, "covey_cluster_quorum": 1}], "", ""),
    "two hosts down": ([DOWN, DOWN, ALONE | problems("backup.none")], "NoQuorum", "AgentDown MembersDown"),
    "no quorum and one agent unknown": ([NO_QUORUM, NO_QUORUM, BLIND], "NoQuorum", "MembersDown"),
    "no quorum and one agent stale": ([NO_QUORUM, NO_QUORUM, STALE], "NoQuorum", "MembersDown AgentObservationStale"),
    "the last host follows": ([DOWN, DOWN, then(NO_QUORUM, DOWN)], "NoQuorum", "AgentDown"),
    "quorum returns": (3 * [then(NO_QUORUM, {})], "", ""),
    "all hosts down": (3 * [then({}, DOWN)], "ClusterUnreachable", "AgentDown"),
    "only a spare is left": (3 * [DOWN] + [SPARE], "ClusterUnreachable", "AgentDown"),
    "all agents blind": (3 * [BLIND], "ClusterUnknown", "MembersDown"),
    "all agents stale": (3 * [STALE], "ClusterUnknown", "AgentObservationStale"),
    "no targets": ([], "NotScraped", ""),
    "full disk": ([TWO | STOPPED | problems("disk.full", "unit.restarts"), TWO, TWO], "MemberAtRisk", "MembersDown MemberStopped"),
    "crash loop": (one(problems("unit.restarts") | {"covey_member_restarts_total": RISING}), "MemberAtRisk", "MemberRestarts"),
    "two separate failures": ([DOWN, TWO | problems("disk.full"), TWO], "MemberAtRisk ToleranceZero", "AgentDown MembersDown"),
    "quota reached": (3 * [{'covey_cluster_alarm alarm="NOSPACE"': 1, "etcd_mvcc_db_total_size_in_bytes": 100}], "Alarm", "StoreNearlyFull"),
    "corruption": (3 * [NO_QUORUM | {'covey_cluster_alarm alarm="CORRUPT"': 1}], "Alarm", "MembersDown"),
    "no backup": (3 * [problems("backup.none")], "NoBackup", ""),
    "old backup": (3 * [{"covey_backup_age_seconds": 10000}], "NoBackup", ""),
    "damaged backup": (one(problems("backup.damaged")), "", "BackupMissed"),
    "growth": (one(problems("space.growth")), "", "QuotaSoonReached"),
    "healing blocked": (one(problems("healing.blocked")), "", "HealingBlocked"),
    "CA expiry": (one(problems("ca.expiry")), "", "CAExpiring"),
    "renewal": (one(problems("certificate.renewal")), "", "RenewalFailing"),
    "expired certificate": (one(problems("certificate.expired")), "MemberAtRisk", ""),
    "webhook": (one({"covey_webhook_failing": 1}), "", "WebhookFailing"),
    "no member metrics": (one({"covey_member_metrics_up": 0}), "", "MemberMetricsMissing"),
    "lag": (one({'covey_member_lag_entries member="n2"': 300}), "", "MemberLags"),
    "slow disk": (one(SLOW_SYNCS | {"covey_member_fsync_seconds": 0.9}), "", "MemberDiskSlow"),
    "slow disk with few syncs": (one(SLOW_SYNCS), "", "DiskSlow"),
    "member certificate": (one({"covey_certificate_seconds_left": 86400}), "", "CertificateExpiring"),
    "agent certificate": (one({"covey_agent_certificate_seconds_left": 86400}), "", "AgentCertificateExpiring"),
    "stuck operation": (one({"covey_operation_open_seconds": 4000}), "", "OperationStuck"),
    "epochs": (one({"covey_operation_open": 1, "covey_operation_epoch": 2}), "", "EpochConflict"),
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
