"""Keys of a control plane are damaged, as by a power loss: every command reports it, and none crashes."""

from __future__ import annotations

import datetime
from pathlib import Path
from typing import NoReturn
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.base.paths import ADMIN_CONF, PKI_DIR
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.options import ResetOptions
from kubeboot.components.load_balancer import haproxy
from kubeboot.engine.events import Event, Notice
from kubeboot.engine.journal import Journal
from kubeboot.engine.undo import RemovePath
from kubeboot.host.model import Facts, Nic
from kubeboot.kube.clients.api import ApiAccessDenied, NoApi
from kubeboot.operations.remove import leave_cluster, reset
from kubeboot.operations.status import status
from kubeboot.pki import build, pem, profiles, sealed
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

HALVES = [f"{authority}.{half}" for authority in ("ca", "etcd/ca") for half in ("crt", "key")]
TORN = [b"", b"-----BEGIN CERTIFICATE-----\nMII\n-----END CERTIFICATE-----\n"]


@pytest.fixture(scope="module")
def keys() -> dict[str, bytes]:
    """Return the certificates and keys that control planes share, by file name."""
    made = build.new_key()
    found = {"sa.key": pem.encode_key(made), "sa.pub": pem.encode_public_key(made.public_key())}
    for row in profiles.AUTHORITIES:
        pair = tls.authority.__wrapped__(row.common_name)  # a cached CA may be many minutes old
        found |= {f"{row.file}.crt": pair.certificate, f"{row.file}.key": pair.key}
    return found


def damaged(keys: dict[str, bytes], file: str, data: bytes = b"") -> FakeHost:
    """Return a control plane with one damaged file and an unreachable second control plane."""
    host = FakeHost("cp-1", Facts(hostname="cp-1", nics=(Nic("eth0", addresses=("192.0.2.11/24",)),)))
    for name in sealed.shared_files(False):
        host.write(f"{PKI_DIR}/{name}", keys[name])
    host.write(f"{PKI_DIR}/{file}", data)
    servers = "".join(f"    server 192.0.2.{n}:6443 192.0.2.{n}:6443\n" for n in (11, 12))
    host.write(haproxy.CONFIG, servers.encode())
    journal = Journal(host)
    journal.begin("init")
    journal.record_undo("kubelet/config", (RemovePath("/var/lib/kubelet/config.yaml"),))
    return host


def refused(address: str, port: int, timeout: float = 0.0) -> None:
    raise ConnectionRefusedError(111, "connection refused")


@pytest.mark.parametrize("data", TORN, ids=["empty", "torn"])
@pytest.mark.parametrize("file", HALVES)
def test_leaving_the_cluster_reports_which_file_is_damaged(
    keys: dict[str, bytes], file: str, data: bytes
) -> None:
    with pytest.raises(errors.KubebootError, match=f"/etc/kubernetes/pki/{file} is damaged") as caught:
        leave_cluster.plan_leaving(damaged(keys, file, data), refused)  # type: ignore[arg-type]
    assert caught.value.reason == "KB_CA_DAMAGED"
    assert "reset --force" in str(caught.value.hint)


def test_force_resets_a_machine_that_cannot_leave_the_cluster(keys: dict[str, bytes]) -> None:
    host, told = damaged(keys, "ca.crt"), list[Event]()
    with mock.patch.object(reset, "LocalView", lambda: host):
        with pytest.raises(errors.KubebootError, match=r"pki/ca\.crt is damaged"):
            reset.reset(ResetOptions(dry_run=True), told.append)
        assert told == []
        reset.reset(ResetOptions(dry_run=True, force=True), told.append)
    warned = [event.message for event in told if isinstance(event, Notice)]
    assert len(warned) == 1
    assert "ca.crt is damaged" in warned[0] and "`kubeboot node remove cp-1`" in warned[0]


@pytest.mark.parametrize("file", ["ca.crt", "ca.key", "sa.key", "sa.pub", "front-proxy-ca.key"])
def test_a_join_with_damaged_keys_is_refused(keys: dict[str, bytes], file: str) -> None:
    with pytest.raises(errors.KubebootError, match="do not belong to this cluster") as caught:
        cluster_access.obtain_shared_files(NoApi(), damaged(keys, file), None, keys["ca.crt"], None)
    assert caught.value.reason == "KB_OTHER_CLUSTER"


@pytest.mark.parametrize("data", TORN, ids=["empty", "torn"])
def test_a_damaged_kubeconfig_is_reported_with_its_path(
    keys: dict[str, bytes], tmp_path: Path, data: bytes
) -> None:
    host, own = damaged(keys, "ca.crt"), tmp_path / "config"
    host.write(ADMIN_CONF, data)
    own.write_bytes(data)
    problem = cluster_access.lazy_api(host, (ADMIN_CONF,)).readiness_problem()
    assert problem == f"{ADMIN_CONF}: not a kubeconfig with a current context"
    with pytest.raises(errors.ConfigInvalid, match=f"^{own}: not a kubeconfig") as caught:
        cluster_access.connect_with_kubeconfig(str(own))
    assert "`sudo kubeboot init`" in str(caught.value.hint)


class Kubelets(FakeApi):
    """The API with a kubelet's permissions: it may read its own Node, but may not list Nodes."""

    def list(self, *asked: object, **more: object) -> NoReturn:
        raise ApiAccessDenied("nodes is forbidden", status=403)


def test_status_on_a_worker_shows_its_own_node_and_certificates(keys: dict[str, bytes]) -> None:
    profile, key = profiles.kubelet_profile("worker-1"), build.new_key()
    host, now = FakeHost("its-hostname"), datetime.datetime.now(datetime.UTC)
    signer = build.KeyPair(keys["ca.crt"], keys["ca.key"])
    made = build.certificate(profile, key.public_key(), signer, days=1, at=now)
    host.write("/var/lib/kubelet/pki/kubelet-client-current.pem", made + pem.encode_key(key))
    ready = {"conditions": [{"type": "Ready", "status": "True"}]}
    node = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "worker-1"}, "status": ready}
    found = status.read_status(host, Kubelets(node), now)
    assert [(one.name, one.ready) for one in found.nodes] == [("worker-1", True)]
    assert (len(found.certificates), found.problem, found.pods) == (1, None, ())


@pytest.mark.parametrize("data", TORN, ids=["empty", "torn"])
def test_status_shows_the_other_certificates_if_one_is_damaged(keys: dict[str, bytes], data: bytes) -> None:
    now = datetime.datetime.now(datetime.UTC)
    found = status.read_status(damaged(keys, "etcd/ca.crt", data), NoApi(), now)
    days = {one.name: one.days_left and round(one.days_left, 2) for one in found.certificates}
    assert days == {"ca": 1, "front-proxy-ca": 1, "etcd-ca": None}
    assert not found.healthy
