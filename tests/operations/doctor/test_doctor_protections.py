"""`doctor` names each protection that is missing, and its fix restores it."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from unittest import mock

import pytest

from kubeboot.config import addons
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre import earlier as earlier_clusters
from tests.fakes.datacentre.clusters import Cluster

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def enable_earlier(cluster: Cluster, name: str, old: str, new: str, options: str = "") -> None:
    """Enable an addon with a template as in version 1.3."""
    addon = addons.shipped()[name]
    assert old in addon.template
    earlier = dataclasses.replace(addon, template=addon.template.replace(old, new))
    with mock.patch.dict(addons.shipped(), {name: earlier}):
        cluster.run(f"addon enable {name} --no-wait {options}").require_success()


def without_policy(cluster: Cluster) -> None:
    cluster.store.delete("validatingadmissionpolicybindings", "kubeboot-flannel")


def with_controller_anywhere(cluster: Cluster) -> None:
    enable_earlier(cluster, "local-path", "{{ control_planes }}", "{kubernetes.io/os: linux}")


def with_powerful_speakers(cluster: Cluster) -> None:
    events = "  resources: [events]\n  verbs: [create, patch]"
    status = "  resources: [events, services/status]\n  verbs: [create, patch, update]"
    enable_earlier(cluster, "metallb", events, status, "--set=addresses=[192.0.2.200/30]")


def unprotected(cluster: Cluster) -> set[str]:
    return {name for name in cluster.run("doctor").findings if name.startswith("Unprotected-")}


@pytest.mark.parametrize(
    ("weaken", "subject"),
    [
        (without_policy, "flannel"),
        (with_controller_anywhere, "local-path"),
        (with_powerful_speakers, "metallb"),
    ],
)
def test_up_restores_what_doctor_reports(weaken: Callable[[Cluster], None], subject: str) -> None:
    cluster = clusters.created("cp-1 w-1")
    weaken(cluster)
    assert unprotected(cluster) == {f"Unprotected-{subject}"}
    assert cluster.run("status").require_success().last["healthy"]
    cluster.run("up").require_success()
    assert unprotected(cluster) == set()


def test_a_readable_lock_is_reported() -> None:
    cluster = clusters.created("cp-1 w-1")
    cluster["w-1"].write("/run/kubeboot.lock", b"", 0o644)
    assert unprotected(cluster) == {"Unprotected-lock"}


def test_an_issuer_without_its_policy_is_reported() -> None:
    cluster = earlier_clusters.revived(earlier_clusters.V1_4)
    assert "Unprotected-cert-manager" in cluster.run_on("cp-1", "doctor").text


def test_an_open_store_is_reported_until_the_user_closes_it() -> None:
    cluster = clusters.created("cp-1 w-1")
    cluster.run("addon enable local-path --no-wait").require_success()
    for is_restricted, expected in (("false", {"Unprotected-victoria-logs"}), ("true", set())):
        options = f"--no-wait --set=restricted={is_restricted}"
        cluster.run(f"addon enable victoria-logs {options}").require_success()
        assert unprotected(cluster) == expected
