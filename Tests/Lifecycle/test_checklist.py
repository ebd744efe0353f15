"""Does each item of docs/how-to/production-checklist.md on the reference deployment."""

import random
import re
from pathlib import Path

import pytest

from harness import ROOT
from harness.prometheus import BINARIES, RULES
from reference.deployment import CREDENTIALS, KIT
from reference.hosts import install_unit, write
from reference.life import Life
from reference.operator import SAFE, guide
from reference.oracle import Oracle
from reference.steps import rehearse_a_recovery
from systemdlab.processes import until

ITEMS = re.findall(r"(?m)^- (.*)", Path(ROOT, "docs/how-to/production-checklist.md").read_text())
CHECKS = {}


def item(words):
    """Registers the function for the one item that contains these words."""
    [text] = [text for text in ITEMS if words in text]
    return lambda function: CHECKS.setdefault(text, function)


def preflight(site):
    return site.operator.json("covey host preflight -o json")["checks"]


@item("failure domains")
def zones(site):
    for name, host in site.hosts.items():
        line = re.search(rf"(?m)^    {name}: .*", site.operator.read("cluster.yaml"))[0]
        site.operator.edit_inventory(line, f"    {name}: {{address: {host.name}, zone: {name}{', role: spare' * ('spare' in line)}}}")
    site.team.merge()
    assert "survives the loss of any one zone" in site.operator.run("covey status") and site.spares()


@item("sizing guide")
def hardware(site):
    """The lab's hosts share one kernel, so this shows only that each is checked."""
    checked = {(check["host"], check["name"]) for check in preflight(site)}
    assert checked >= {(host, name) for host in site.hosts for name in ("disk.fdatasync", "disk.space", "clock.synchronized", "os.swap")}


@item("required ports")
def firewall(site):
    """The rules stay for the later items."""
    sources = {
        "10.0.0.0/24": ", ".join(host.address for host in site.hosts.values()), "10.0.2.5": site.bastion.address,
        "10.0.2.6": site.operator.host.address,
        "10.0.1.0/24": ", ".join(host.address for host in site.patroni.hosts)}
    rules = re.findall(r"from (\S+) to any port (\S+)", guide("ports-and-firewall", "Example with ufw")[0])
    for host in site.hosts.values():
        host.allow_only([(sources[source], ports.replace(":", "-")) for source, ports in rules])
    site.operator.run("covey restart --soak 0s; covey certs verify")
    Oracle(site).expect_working_after_restart()


@item("covey host preflight")
def no_failed_check(site):
    assert [check for check in preflight(site) if check["verdict"] == "fail"] == []


@item("recovery kit")
def kit(site):
    assert "HEALTHY" in site.operator.run(f'cd "$(mktemp -d)"; covey kit import {KIT} -i {SAFE}/key.txt; covey status')


@item("own operator identity")
def identities(site):
    site.team.run_as_colleague("covey op pause --reason checklist; covey op unpause")
    assert "operator:bob" in site.operator.run("covey op audit")
    assert len(re.findall(r"(?m)^operator .* full: ", site.operator.run("covey operator ls"))) == 2


@item("Users and roles")
def authentication(site):
    site.operator.run("covey certs issue nobody; covey ctl user add nobody --no-password")
    assert "permission denied" in site.operator.run(". nobody/env; covey ctl get key", status=[1])
    site.operator.run("covey certs revoke nobody --yes")


@item("connectors")
def connectors(site):
    for host in site.patroni.hosts:
        assert "leads to 3 of 3 members" in host.property("covey-connector@shop", "StatusText")


@item("encrypted to two keys")
def backups(site):
    for key in ("key", "second-key"):
        site.operator.run(f"covey backup verify {CREDENTIALS} -i {SAFE}/{key}.txt")


@item("covey backup now")
def cas_in_backups(site):
    site.operator.run("covey backup now")
    until(lambda: "; with the CA keys" in site.operator.run("covey status"), 30, "the backups lack the CA keys", pause=1)


@item("rehearsed")
def rehearsal(site):
    rehearse_a_recovery(site, Oracle(site), random.Random(0))


@item("The quota")
def defaults(site):
    for setting, value in (("storage.quota", "8GiB"), ("tuning.autoCompaction", "1h")):
        assert value in site.operator.run(f"covey inventory plan --explain spec.{setting}")


@item("version control")
def git(site):
    site.operator.run("cp cluster.yaml old.yaml")
    site.operator.edit_inventory("replaceAfter: 10m", "replaceAfter: 15m")
    site.team.merge()
    assert "OUTDATED" in site.operator.run("covey apply old.yaml --yes", status=[3])


@item("Prometheus")
def prometheus(site):
    office, operator = site.operator.host, site.operator
    for name in ("prometheus", "promtool"):
        office.put(BINARIES / name, f"/usr/local/bin/{name}", mode=0o755)
    write(office, "/srv/rules.yaml", RULES.read_text())
    write(office, "/srv/prometheus.yml", operator.attempt("covey inventory scrape-config").stdout + "rule_files: [rules.yaml]\n")
    install_unit(office, "prometheus", "prometheus --config.file=/srv/prometheus.yml --storage.tsdb.path=/srv/tsdb")
    office.run(["systemctl", "start", "prometheus"])
    query = "promtool query instant http://127.0.0.1:9090 'etcd_server_has_leader == 1 and covey_cluster_health == 0'"
    until(lambda: operator.attempt(query).stdout.count("=>") == 3, 90, "Prometheus does not see three healthy members", pause=2)


@item("covey doctor")
def verdicts(site):
    site.operator.run("covey status --detailed-exitcode; covey doctor")


def test_every_item_has_a_check():
    assert list(CHECKS) == ITEMS


@pytest.fixture(scope="module")
def site(deploy):
    life = Life("checklist", has_kubernetes=False)
    deploy(life)
    return life.site


@pytest.mark.qualify("checklist")
@pytest.mark.xdist_group("checklist")
@pytest.mark.parametrize("check", CHECKS.values())
def test_item(site, check):
    site.wait_until_healthy()
    check(site)
