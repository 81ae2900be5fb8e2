"""Which search domains pods get if every name below one of them exists."""

from __future__ import annotations

import dataclasses
import itertools

import pytest

from kubeboot.components.effective import kubelet as effective
from kubeboot.components.kubelet import kubelet_service, search_domains
from tests.fakes.datacentre import earlier
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import Cluster, by_kubeadm, created, with_hostnames
from tests.fakes.datacentre.machine import Machine
from tests.variants import long

pytestmark = pytest.mark.sim
SEARCH = "search home.test corp.test"
BOTH, ONLY_CORP = ["home.test", "corp.test"], ["corp.test"]


def give_domains(machine: Machine, answer: bool | None = True) -> None:
    machine.write("/etc/resolv.conf", f"nameserver 192.0.2.53\n{SEARCH}\n".encode(), 0o644)
    machine.known_facts = dataclasses.replace(
        machine.known_facts, has_search_domains=True, resolver_options=(SEARCH,)
    )
    machine.wildcard_answers = {"home.test": answer}


def pods_get(machine: Machine) -> list[str]:
    lines = machine.content(effective.read_settings(machine, "").value("resolvConf")).decode().splitlines()
    assert "nameserver 192.0.2.53" in lines
    return next(line.split()[1:] for line in lines if line.startswith("search"))


def unused(machines: str, **answers: bool | None) -> Cluster:
    cluster = Cluster(with_hostnames(DataCentre(), machines), machines)
    for name, answer in answers.items():
        give_domains(cluster[name.replace("_", "-")], answer)
    return cluster


def test_the_copy_differs_only_in_the_dropped_domains() -> None:
    spellings = ("home.test", "Home.Test.", "home.test.")
    for domain, others, old in itertools.product(spellings, ("", " a.test\tb.test"), ("", "search x.test\n")):
        text = f"# search y.test\n{old}nameserver 192.0.2.1\nsearch {domain}{others}\noptions edns0"
        assert search_domains.parse_domains(text) == ("home.test", *others.split())
        copy = search_domains.without_domains(text, ["home.test"]).splitlines()[1:]
        assert copy == ["nameserver 192.0.2.1", "options edns0", *["search a.test b.test"] * bool(others)]


@pytest.mark.parametrize("line", ["search .", "search", "domain home.test", "search -x $(id) a;b"])
def test_only_domains_are_asked_for(line: str) -> None:
    assert search_domains.parse_domains(line) == ()


@pytest.mark.slow
def test_a_new_cluster_drops_the_domain_and_silence_changes_nothing() -> None:
    cluster = unused("cp-1 w-1", cp_1=True, w_1=None)
    cluster.only("cp-1").run("up").require_success()
    cluster.run("up").require_success()
    assert [pods_get(cluster[name]) for name in cluster.names] == [ONLY_CORP] * 2
    for answer in (None, False):
        cluster["cp-1"].wildcard_answers = {"home.test": answer}
        assert not cluster.run("up").require_success().changed
    assert "wildcard" not in str(cluster.store.get("configmaps", "kube-system/kubeboot-config")["data"])
    cluster.run("up", {"dns": {"wildcardDomains": "keep"}}).require_success()
    assert [pods_get(cluster[name]) for name in cluster.names] == [BOTH] * 2


@pytest.mark.slow
def test_a_later_node_of_a_new_cluster_drops_its_own_wildcard() -> None:
    cluster = unused("cp-1 w-1", w_1=True)
    cluster.run("up").require_success()
    assert pods_get(cluster["w-1"]) == ONLY_CORP


@pytest.mark.slow
@pytest.mark.parametrize(
    ("is_earlier", "choice"), [long(True, "drop"), long(True, "keep"), (False, "drop"), (False, "keep")]
)
def test_an_existing_cluster_fails_last_until_the_user_has_chosen(is_earlier: bool, choice: str) -> None:
    cluster = earlier.revived(earlier.V1_4) if is_earlier else created("cp-1 w-1")
    nodes = [cluster[name] for name in cluster.names if name.startswith(("cp", "w"))]
    for each in nodes:
        give_domains(each)
    report = cluster.run_on("workstation", "up --config cluster.yaml") if is_earlier else cluster.run("up")
    assert "KB_DECISION" in report.text and f"`dns.wildcardDomains: {choice}`" in report.text
    assert all(pods_get(each) == BOTH for each in nodes) and not report.stopped("kubelet")
    assert "home.test" in cluster.run_on("cp-1", "doctor").findings["Unprotected-kubelet/search-domains"]
    report = cluster.run("up", {"dns": {"wildcardDomains": choice}}).require_success()
    assert all(pods_get(each) == (BOTH if choice == "keep" else ONLY_CORP) for each in nodes)
    assert bool(report.stopped("kubelet")) is (choice == "drop")
    assert not cluster.run("up").require_success().changed


@pytest.mark.slow
def test_a_later_drop_in_of_the_user_is_named() -> None:
    cluster, own = created("cp-1"), f"{kubelet_service.CONFIG_DIR}/50-local.conf"
    give_domains(cluster["cp-1"])
    cluster["cp-1"].write(own, b"resolvConf: /etc/resolv.conf\n", 0o600)
    report = cluster.run("up", {"dns": {"wildcardDomains": "drop"}})
    assert "KB_DECISION" in report.text and own in report.text


@pytest.mark.slow
@pytest.mark.parametrize("is_adopted", [False, long(True)])
def test_a_node_that_joins_an_older_cluster_is_like_the_others(is_adopted: bool) -> None:
    cluster = by_kubeadm("cp-1") if is_adopted else earlier.revived(earlier.V1_4)
    if is_adopted:
        cluster.run("adopt --yes").require_success()
    join = cluster.run_on("cp-1", "init").require_success().last["joinCommand"].removeprefix("kubeboot ")
    with_hostnames(cluster.centre, "w-9")
    give_domains(cluster["w-9"])
    assert "KB_DECISION" in cluster.run_on("w-9", join).text
    assert pods_get(cluster["w-9"]) == BOTH
