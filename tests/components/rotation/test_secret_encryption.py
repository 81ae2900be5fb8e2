"""Secrets are re-encrypted, and the old key stays necessary until all of them are verified in etcd."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.rotation import rotation_steps
from kubeboot.config.spec import ApiServer, Argument, ClusterSpec
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.operations.certs.rotate.plans import rotation as plans
from kubeboot.pki import build
from tests.fakes.api import FakeApi
from tests.fakes.etcd import FakeEtcd

pytestmark = pytest.mark.sim

CUSTOM = "widgets.example.org"
NEW = rotation_steps.new_pair("encryption", ClusterSpec())
MARK = f"k8s:enc:secretbox:v1:{rotation_steps.encryption_key_name(NEW)}:"


class Cluster:
    """Fake API servers that store their objects below `prefix` and encrypt with the new key."""

    def __init__(self, prefix: str = "registry") -> None:
        self.api, self.etcd, self.prefix = FakeApi(), FakeEtcd(), prefix
        self.api.reactions.append(lambda api, op, obj: self._store(obj, MARK))
        self.api.answers["/apis/example.org"] = {"preferredVersion": {"groupVersion": "example.org/v2"}}
        self.api.put(
            {
                "apiVersion": "apiextensions.k8s.io/v1",
                "kind": "CustomResourceDefinition",
                "metadata": {"name": CUSTOM},
            }
        )

    def add(self, name: str, mark: str, version: str = "v1", kind: str = "Secret") -> None:
        meta = {"name": name, "namespace": "x"}
        self._store(self.api.put({"apiVersion": version, "kind": kind, "metadata": meta}), mark)

    def _store(self, obj: dict[str, Any], mark: str) -> None:
        directory = {"Secret": "secrets", "widgets": "example.org/widgets"}.get(obj["kind"], obj["kind"])
        self.etcd.values[f"/{self.prefix}/{directory}/x/{obj['metadata']['name']}"] = mark.encode() + b"..."

    @property
    def target(self) -> Target:
        return Target(None, self.api, self.etcd)  # type: ignore[arg-type]

    def check(self, key: build.KeyPair = NEW) -> Check:
        return self.step(key).check(self.target.view, Values())

    def step(self, key: build.KeyPair = NEW) -> Step:
        arguments = (
            (Argument(name="etcd-prefix", value=f"/{self.prefix}"),) if self.prefix != "registry" else ()
        )
        [step] = plans.plan_secrets(
            "cp-1", ClusterSpec(api_server=ApiServer(extra_args=arguments)), key
        ).steps
        return step


@pytest.mark.parametrize("prefix", ["registry", "prod", "shared/etcd"])
def test_every_secret_is_re_encrypted_under_any_etcd_prefix(prefix: str) -> None:
    cluster = Cluster(prefix)
    for name, mark in (
        ("a", "k8s:enc:secretbox:v1:old:"),
        ("b", MARK),
        ("c", f"{MARK[:-1]}er:"),
        ("d", "k8s\0"),
    ):
        cluster.add(name, mark)
    assert cluster.check() == Drift("re-encrypt 3 Secrets", "change")
    cluster.step().apply(cluster.target, Values())
    assert [change.subject for change in cluster.api.changes] == ["Secret x/a", "Secret x/c", "Secret x/d"]
    assert cluster.check() == Ok()


def test_a_concurrently_deleted_secret_is_not_a_failure() -> None:
    cluster = Cluster()
    cluster.add("gone", "k8s:enc:secretbox:v1:old:")
    cluster.api.objects.clear()
    cluster.step().apply(cluster.target, Values())
    assert cluster.api.changes == []


def test_a_secret_that_is_not_found_in_etcd_blocks_the_rotation() -> None:
    cluster = Cluster()
    cluster.add("a", MARK)
    cluster.add("b", MARK)
    del cluster.etcd.values["/registry/secrets/x/b"]
    found = cluster.check()
    assert isinstance(found, Blocked) and "/registry/secrets/x/b" in found.message
    assert found.reason == "KB_ROTATION" and "--etcd-prefix" in str(found.hint)


def test_other_encrypted_resources_are_written_and_counted_too() -> None:
    more = build.KeyPair(
        b"", NEW.key.replace(b"- secrets\n", f"- secrets\n  - configmaps\n  - {CUSTOM}\n".encode())
    )
    assert rotation_steps.encrypted_resources(more) == ("secrets", "configmaps", CUSTOM)
    cluster = Cluster("prod")
    cluster.add("a", MARK)
    cluster.add("b", "k8s:enc:secretbox:v1:old:", "v1", "configmaps")
    cluster.add("c", "{", "example.org/v2", "widgets")
    cluster.step(more).apply(cluster.target, Values())
    assert [change.subject for change in cluster.api.changes] == ["configmaps x/b", "widgets x/c"]
    assert cluster.check(more) == Ok()
    del cluster.etcd.values["/prod/example.org/widgets/x/c"]
    assert isinstance(cluster.check(more), Blocked)
