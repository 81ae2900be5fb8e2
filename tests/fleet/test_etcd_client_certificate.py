"""The API servers' certificate for dedicated etcd machines lasts as long as their CA."""

from __future__ import annotations

import dataclasses
import datetime
from pathlib import Path

import pytest

from kubeboot.base import clocks
from kubeboot.components.etcd import external_etcd
from kubeboot.engine.step import Ok, View
from kubeboot.engine.values import Values
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import build, inspect, pem
from tests.fakes.datacentre.clusters import Cluster, created
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

MACHINES = "cp-1 cp-2 e-1"
CERTIFICATE, KEY = (f"/etc/kubernetes/pki/apiserver-etcd-client.{suffix}" for suffix in ("crt", "key"))
CA, CA_KEY = (f"/etc/kubernetes/pki/etcd/ca.{suffix}" for suffix in ("crt", "key"))


def lasts(cluster: Cluster, name: str) -> bool:
    (own,), (authority,) = (pem.certificates(cluster[name].content(path)) for path in (CERTIFICATE, CA))
    is_usable = inspect.is_signed_by(own, authority) and inspect.matches_key(own, cluster[name].content(KEY))
    return is_usable and own.not_valid_after_utc == authority.not_valid_after_utc


def as_of_1_4(days_left: int) -> Cluster:
    """Version 1.4 issued the certificate for a year."""
    cluster = created(MACHINES)
    signer = build.KeyPair(cluster["e-1"].content(CA), cluster["e-1"].content(CA_KEY))
    issued = clocks.utc_now() - datetime.timedelta(days=365 - days_left)
    old = build.renewed(cluster["cp-1"].content(CERTIFICATE), signer, days=365, at=issued)
    for name in ("cp-1", "cp-2"):
        cluster[name].write(CERTIFICATE, old)
    return cluster


def test_a_new_cluster_needs_no_renewal() -> None:
    cluster = created(MACHINES)
    assert lasts(cluster, "cp-1") and lasts(cluster, "cp-2")


@pytest.mark.parametrize("days_left", [300, long(10), long(-1)])
def test_up_renews_it_without_a_restart(days_left: int) -> None:
    cluster = as_of_1_4(days_left)
    assert cluster.run("plan").code == 10
    report = cluster.run("up").require_success()
    assert lasts(cluster, "cp-1") and lasts(cluster, "cp-2")
    assert not report.stopped("kube-apiserver") and not report.warnings
    assert cluster.run("plan").code == 0


def test_up_renews_an_expired_one_while_no_api_server_runs() -> None:
    cluster = as_of_1_4(-1)
    for name in ("cp-1", "cp-2"):
        cluster[name].remove("/etc/kubernetes/manifests/kube-apiserver.yaml")
    cluster.centre.wait()
    cluster.run("up").require_success()
    assert lasts(cluster, "cp-1") and lasts(cluster, "cp-2")


def test_a_limited_run_renews_it_only_once() -> None:
    cluster = as_of_1_4(10)
    cluster.run("up --limit cp-2").require_success()
    assert lasts(cluster, "cp-2") and cluster.run("plan --limit cp-2").code == 0


def test_up_warns_if_it_does_not_know_the_etcd_machines() -> None:
    step = external_etcd.EnsureClientCertificate(id="pki/a", title="", on="cp-1", path=CERTIFICATE, data=b"")
    machine = as_of_1_4(10)["cp-1"]
    found = dataclasses.replace(step, data=machine.content(CERTIFICATE)).check(
        View(machine, NoApi()), Values()
    )
    assert isinstance(found, Ok) and "cannot renew it" in found.warning


def test_a_manual_renewal_gives_the_same_lifetime() -> None:
    cluster = as_of_1_4(10)
    Path(cluster.centre.directory, "etcd").mkdir()
    cluster.centre.write("etcd/ca.key", cluster["e-1"].content(CA_KEY).decode())
    cluster.run_on("cp-1", "certs renew apiserver-etcd-client --ca-keys .").require_success()
    assert lasts(cluster, "cp-1")
