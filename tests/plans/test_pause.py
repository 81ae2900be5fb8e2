"""The rollback of a failed control plane upgrade never restores an etcd that cannot start with its data."""

from __future__ import annotations

import dataclasses
import gzip
from pathlib import Path

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.control_plane.static_pod import EnsureStaticPod
from kubeboot.components.etcd.learner import MEMBERS
from kubeboot.components.etcd.stacked_etcd import MANIFEST
from kubeboot.engine.journal import Journal
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, run
from kubeboot.engine.step import Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.model import Unit
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.plans import upgrade as plans
from kubeboot.steps import waits
from tests.fakes import etcd as fakes
from tests.fakes.entries import Dir, File
from tests.fakes.etcd import FakeEtcd
from tests.fakes.host import FakeHost
from tests.plans.test_upgrade import node, whole

pytestmark = pytest.mark.sim

OLD, NEW = "registry.k8s.io/etcd:3.6.16-0", "registry.k8s.io/etcd:3.7.3-0"
PATH = "/etc/kubernetes/manifests/etcd.yaml"
DATA = gzip.decompress((Path(__file__).parents[1] / "golden" / "etcd-snapshot.db.gz").read_bytes())
"""A database on which all members agreed on 3.7.0."""


def member(number: int) -> Member:
    """Return the etcd member of the machine m-NUMBER."""
    return dataclasses.replace(fakes.member(number), name=f"m-{number}")


@dataclasses.dataclass(frozen=True)
class Never:
    """A condition that is never met, like a new kube-scheduler that rejects its configuration."""

    deadline: float = 0.0
    sentence: str = "kube-scheduler to be ready"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        return "it is starting"

    def explain(self, view: View) -> str:
        return ""


def manifests() -> tuple[Step, Step]:
    """Return the upgrade's step for the etcd manifest twice: with the old image and with the new image."""
    plan = plans.plan_machine(
        whole("control_plane"), node("control_plane"), "v1.37.3", 6443, restarts_pods=True
    )
    (step,) = (step for step in plan.steps if step.id == MANIFEST)
    assert isinstance(step, EnsureStaticPod)
    step = dataclasses.replace(step, requires=frozenset())
    old, new = (dataclasses.replace(step.pod, image=image) for image in (OLD, NEW))
    return dataclasses.replace(step, pod=old), dataclasses.replace(step, pod=new)


def fail_after_etcd(etcd: FakeEtcd, database: bytes) -> tuple[str, str]:
    """Make a later wait on the same machine fail. Return the resulting etcd image and the error message."""
    host = FakeHost("m-1")
    host.systemd.units["kubelet.service"] = Unit("kubelet.service", loaded=True, active="active")
    host.dirs["/var/lib/etcd/member"] = Dir()
    host.files["/var/lib/etcd/member/snap/db"] = File(database)
    target, (old, new) = Target(host, NoApi(), etcd), manifests()
    values = Values()
    values.put(MEMBERS, etcd.members())
    old.apply(target, values)
    later = waits.Await(
        id="control-plane/kube-scheduler-ready",
        title="",
        on="m-1",
        requires=frozenset({MANIFEST}),
        condition=Never(),
        rollback_on_failure=True,
    )
    outcome = run(
        Plan("upgrade", "", (new, later), {"m-1": "control_plane"}),
        {"m-1": HostContext(target, Journal(host))},
        lambda event: None,
    )
    manifest = yaml_text.load(host.read(PATH) or b"")
    return manifest["spec"]["containers"][0]["image"], outcome.failures[0].message


@pytest.mark.parametrize("members", [1, 3])
def test_etcd_is_not_rolled_back_if_its_data_has_a_newer_version(members: int) -> None:
    """Upgrading the last member raises the cluster version, after which older versions exit at startup."""
    etcd = FakeEtcd(*map(member, range(1, members + 1)))
    etcd.storage_version = "3.6.0"  # the storage version follows a few seconds later
    image, message = fail_after_etcd(etcd, DATA)
    assert image == NEW
    assert message.endswith("; etcd stays at version 3.7.3, because 3.6.16 can no longer start with its data")


def test_etcd_is_rolled_back_while_another_member_is_older() -> None:
    etcd = FakeEtcd(member(1), member(2), member(3))
    etcd.versions["m-3"] = "3.6.16"
    assert fail_after_etcd(etcd, DATA)[0] == OLD


@pytest.mark.parametrize(("version", "image"), [("3.6.0", OLD), ("3.7.0", NEW)])
def test_the_last_member_is_rolled_back_only_if_it_never_raised_the_cluster_version(
    version: str, image: str
) -> None:
    etcd = FakeEtcd(member(1), member(2), member(3))
    etcd.down, etcd.storage_version = {"m-1"}, version
    assert fail_after_etcd(etcd, DATA)[0] == image


@pytest.mark.parametrize(("version", "image"), [(b"3.6.0", OLD), (b"3.7.0", NEW)])
def test_the_data_version_decides_the_rollback_if_no_member_responds(version: bytes, image: str) -> None:
    """The only member either never started or ran only briefly."""
    etcd = FakeEtcd(member(1))
    etcd.down = {"m-1"}
    database = DATA.replace(b"clusterVersion3.7.0", b"clusterVersion" + version)
    assert fail_after_etcd(etcd, database)[0] == image


def test_etcd_is_not_rolled_back_if_its_data_cannot_be_read() -> None:
    etcd = FakeEtcd(member(1))
    etcd.down = {"m-1"}
    image, message = fail_after_etcd(etcd, b"x" * 9000)
    assert image == NEW and "etcd stays at version 3.7.3" in message
