"""Addons in an in-memory cluster: enabled, interrupted, enabled again, changed and fully removed."""

from __future__ import annotations

from typing import Any

import pytest
import yaml

from kubeboot.artifacts.api import Catalog, Image
from kubeboot.components.optional_addons import enabled_addons
from kubeboot.components.optional_addons.objects import load
from kubeboot.config import addons
from kubeboot.config.spec import AddonTemplate, AddonTemplates, ClusterSpec, Networking
from kubeboot.engine.step import Blocked, Ok, View
from kubeboot.engine.values import Values
from kubeboot.kube.records import addon_records
from tests.fakes import cluster
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.optional_addons import MINE, OBJECTS, a_cluster, disable, enable

pytestmark = pytest.mark.sim

NAMES = sorted(addons.shipped())


def own(objects: str = OBJECTS, **changes: Any) -> ClusterSpec:
    files = AddonTemplate(description={**MINE, **changes}, objects=objects)
    return ClusterSpec(addon_templates=AddonTemplates(inline={"mine": files}))


def objects(api: FakeApi) -> set[str]:
    return {f"{kind} {space}/{name}" for _, kind, space, name in api.objects}


@pytest.mark.parametrize("name", NAMES)
def test_a_built_in_addon_is_enabled_and_then_removed_completely(name: str) -> None:
    api = a_cluster()
    before = api.snapshot()
    options = {"addresses": ["192.0.2.10-192.0.2.20"]} if name == "metallb" else {}
    assert enable(api, name, **options).failures == ()
    assert api.snapshot() != before
    assert enable(api, name, **options).changed == 0
    assert disable(api, name, delete_volumes=True).failures == ()
    assert api.snapshot() == before
    assert disable(api, name).changed == 0


@pytest.mark.parametrize("name", NAMES)
def test_a_built_in_addon_uses_all_its_images_and_options_and_verifies_kubelets(name: str) -> None:
    addon = addons.shipped()[name]
    for key in addon.description.images:
        assert f"images.{key}" in addon.template
    for option in addon.description.options:
        assert f"options.{option}" in addon.template
    assert "insecure-tls" not in addon.template


@pytest.mark.parametrize("name", NAMES)
def test_only_containers_that_use_d_bus_run_without_an_apparmor_profile(name: str) -> None:
    """containerd's profile has no rule for D-Bus, which denies it where the kernel mediates D-Bus."""
    options = {"addresses": ["192.0.2.10-192.0.2.20"]} if name == "metallb" else {}
    for obj in load(addons.shipped()[name], ClusterSpec(), options):
        pod = obj.get("spec", {}).get("template", {}).get("spec", {})
        assert "appArmorProfile" not in pod.get("securityContext", {})
        for container in (*pod.get("initContainers", ()), *pod.get("containers", ())):
            needed = {"type": "Unconfined"} if "dbus" in str(container).lower() else None
            assert container.get("securityContext", {}).get("appArmorProfile") == needed, container["name"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ranges", "has_ipv6", "exporter"),
    [
        ("10.244.0.0/16", False, "$(HOST_IP):9100"),
        ("10.244.0.0/16,fd00:244::/56", True, "$(HOST_IP):9100"),
        ("fd00:244::/56", True, "[$(HOST_IP)]:9100"),
    ],
)
def test_addon_servers_that_default_to_ipv4_are_configured_for_ipv6(
    ranges: str, has_ipv6: bool, exporter: str
) -> None:
    spec = ClusterSpec(networking=Networking(pod_subnet=ranges))
    text = {
        name: yaml.dump([dict(each) for each in load(addons.shipped()[name], spec, {})], width=1 << 20)
        for name in ("gateway", "victoria-logs", "victoria-metrics")
    }
    assert [text[name].count("-enableTCP6") for name in ("victoria-logs", "victoria-metrics")] == [
        2 * has_ipv6
    ] * 2
    assert text["gateway"].count("address=::") == 3 * has_ipv6
    assert f"--web.listen-address={exporter}" in text["victoria-metrics"]


def test_a_run_that_fails_at_any_write_is_resumed_by_the_next() -> None:
    api = a_cluster()
    enable(api, "mine", own())
    writes, made = len(api.changes), objects(api)
    disable(api, "mine")
    total = len(api.changes) - writes
    for number in range(1, writes + 1):
        api = a_cluster()
        api.fail_at(number)
        assert enable(api, "mine", own()).failures
        assert enable(api, "mine", own()).failures == ()
        assert objects(api) == made, number
    for number in range(1, total + 1):
        api = a_cluster()
        before = api.snapshot()
        enable(api, "mine", own())
        api.fail_at(number)
        assert disable(api, "mine").failures
        assert disable(api, "mine").failures == ()
        assert api.snapshot() == before, number


def test_a_failed_enable_is_undone_by_disable() -> None:
    api = a_cluster()
    before = api.snapshot()
    api.fail_at("APIService v1.mine.example.org")
    assert enable(api, "mine", own()).failures
    assert disable(api, "mine").failures == ()
    assert api.snapshot() == before


def test_objects_that_a_new_version_no_longer_has_are_removed() -> None:
    api = a_cluster()
    enable(api, "mine", own())
    smaller = OBJECTS.rpartition("---\n")[0]
    enable(api, "mine", own(smaller))
    assert not [key for key in api.objects if key[1] == "APIService"]
    record = addon_records.read(api, "mine")
    assert record is not None and [key.kind for key in record.objects] == ["Deployment", "Namespace"]


JOB = """\
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, namespace: mine}
spec:
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: "{{ images.web }}", args: [{{ options.replicas }}]}]
"""


def test_a_job_runs_once_and_again_when_it_has_changed() -> None:
    api = a_cluster()
    assert enable(api, "mine", own(OBJECTS + JOB)).failures == ()
    assert enable(api, "mine", own(OBJECTS + JOB)).changed == 0
    api.changes.clear()
    assert enable(api, "mine", own(OBJECTS + JOB), replicas=2).failures == ()
    assert [change.op for change in api.changes if change.subject == "Job mine/migrate"] == [
        "delete",
        "apply",
    ]
    job = api.get("batch/v1", "Job", "migrate", "mine")
    assert job is not None and job["spec"]["template"]["spec"]["containers"][0]["args"] == [2]


def test_the_api_service_is_deleted_first_and_the_namespace_last() -> None:
    api = a_cluster()
    enable(api, "mine", own())
    api.changes.clear()
    disable(api, "mine")
    assert [change.subject for change in api.changes] == [
        "APIService v1.mine.example.org",
        "Deployment mine/web",
        "Namespace mine",
        "ConfigMap kube-system/kubeboot-addon-mine",
    ]


def test_the_cluster_records_its_addons_and_the_users_templates() -> None:
    api = a_cluster()
    enable(api, "mine", own(), replicas=2)
    spec = addon_records.with_enabled(ClusterSpec(), api)
    assert spec.addons == {"mine": {"replicas": 2}}
    assert [addon.name for addon in addons.enabled(spec)] == ["mine"]
    assert spec.addon_templates == own().addon_templates


def test_a_template_larger_than_an_api_object_is_stored_compressed() -> None:
    """Charts with many CRDs produce such templates."""
    api, spec = a_cluster(), own(OBJECTS + "# more\n" * 200_000)
    assert enable(api, "mine", spec).failures == ()
    assert enable(api, "mine", spec).changed == 0
    record = api.get("v1", "ConfigMap", "kubeboot-addon-mine", "kube-system")
    assert len(str(record)) < 100_000
    assert addon_records.with_enabled(ClusterSpec(), api).addon_templates == spec.addon_templates


def test_enabling_fails_when_the_addons_health_check_fails() -> None:
    api = a_cluster()
    api.answers["/answer"] = {"items": []}
    [failure] = enable(api, "mine", own()).failures
    assert "Does it answer?" in str(failure)


CRD = """\
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: pools.mine.example.org
spec:
  group: mine.example.org
  names: {kind: Pool, plural: pools}
  versions:
  - {name: v1, served: true, storage: true}
---
apiVersion: mine.example.org/v1
kind: Pool
metadata:
  name: first
"""


@pytest.mark.parametrize("used", [False, True])
def test_a_custom_kind_stays_only_where_the_user_has_objects_of_it(used: bool) -> None:
    api = a_cluster()
    enable(api, "mine", own(f"{OBJECTS}---\n{CRD}"))
    if used:
        api.put({"apiVersion": "mine.example.org/v1", "kind": "Pool", "metadata": {"name": "second"}})
    api.changes.clear()
    assert disable(api, "mine").failures == ()
    order = [change.subject.split()[0] for change in api.changes]
    kinds = ["APIService", "Pool", "Deployment", "Namespace", "CustomResourceDefinition", "ConfigMap"]
    assert order == [kind for kind in kinds if kind != "CustomResourceDefinition" or not used]


def test_the_users_custom_objects_stay_with_their_namespace() -> None:
    api = a_cluster()
    enable(api, "mine", own(f"{OBJECTS}---\n{CRD}"))
    pool = {"apiVersion": "mine.example.org/v1", "kind": "Pool"}
    pod = {"apiVersion": "v1", "kind": "Pod", "name": "web", "uid": "1"}
    api.put({**pool, "metadata": {"name": "users", "namespace": "mine"}})
    api.put({**pool, "metadata": {"name": "status", "namespace": "mine", "ownerReferences": [pod]}})
    assert disable(api, "mine", delete_volumes=True).failures == ()
    left = addon_records.read(api, "mine")
    assert left is not None
    assert [key.kind for key in left.objects] == ["CustomResourceDefinition", "Namespace"]
    api.delete(pool["apiVersion"], pool["kind"], "users", "mine")
    assert disable(api, "mine", delete_volumes=True).failures == ()
    assert addon_records.read(api, "mine") is None


# Volumes.


def a_volume(api: FakeApi, namespace: str = "default", policy: str = "Retain") -> None:
    meta = {"namespace": namespace, "name": "data"}
    labels = (api.get("v1", "PersistentVolumeClaim", "data", namespace) or {"metadata": {}})["metadata"]
    claim = {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": {**labels, **meta}}
    reference = {**meta, "uid": api.put(claim)["metadata"]["uid"]}
    spec = {"storageClassName": "local-path", "claimRef": reference, "persistentVolumeReclaimPolicy": policy}
    api.put({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": "pv"}, "spec": spec})


def provision(api: FakeApi, op: str, obj: dict[str, Any]) -> None:
    """Simulate the provisioner: delete a volume with its claim, if its reclaim policy is Delete."""
    key = ("v1", "PersistentVolume", "", "pv")
    if (op, obj["kind"]) == ("delete", "PersistentVolumeClaim"):
        assert api.objects[key]["spec"]["persistentVolumeReclaimPolicy"] == "Delete"
        assert ("apps/v1", "Deployment", "local-path-storage", "local-path-provisioner") in api.objects
        del api.objects[key]


def test_volumes_are_kept_unless_their_deletion_is_requested() -> None:
    api = a_cluster()
    api.reactions.append(provision)
    enable(api, "local-path")
    a_volume(api)
    disable(api, "local-path")
    assert ("v1", "PersistentVolume", "", "pv") in api.objects
    enable(api, "local-path")
    assert disable(api, "local-path", delete_volumes=True).failures == ()
    assert not [key for key in api.objects if key[1].startswith("Persistent")]


def test_an_addons_own_volume_and_namespace_are_kept_until_deletion_is_requested() -> None:
    api = a_cluster()
    before = api.snapshot()
    claim = "apiVersion: v1\nkind: PersistentVolumeClaim\nmetadata: {name: data, namespace: mine}\n"
    enable(api, "mine", own(f"{OBJECTS}---\n{claim}"))
    assert disable(api, "mine").failures == ()
    left = addon_records.read(api, "mine")
    assert left is not None and not left.enabled
    assert [key.kind for key in left.objects] == ["Namespace", "PersistentVolumeClaim"]
    assert addon_records.with_enabled(ClusterSpec(), api).addons == {}
    assert disable(api, "mine").changed == 0
    a_volume(api, "mine", "Delete")
    [failure] = disable(api, "mine", delete_volumes=True).failures
    assert "volume pv" in str(failure), "its provisioner has not deleted it yet"
    api.delete("v1", "PersistentVolume", "pv")
    assert disable(api, "mine", delete_volumes=True).failures == ()
    assert api.snapshot() == before


def test_volumes_in_use_are_not_deleted() -> None:
    api = a_cluster()
    enable(api, "local-path")
    a_volume(api)
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    meta = {"name": "db", "namespace": "default"}
    api.put({"apiVersion": "v1", "kind": "Pod", "metadata": meta, "spec": {"volumes": volumes}})
    [failure] = disable(api, "local-path", delete_volumes=True).failures
    assert "in use by default/db" in str(failure)
    assert ("apps/v1", "Deployment", "local-path-storage", "local-path-provisioner") in api.objects


# Images without a registry.

PAUSE = "registry.k8s.io/pause:3.10.2"
WEB = MINE["images"]["web"]  # type: ignore[index]


def a_node(name: str, *images: str) -> dict[str, Any]:
    node = cluster.a_node()
    node["metadata"]["name"] = name
    node["status"]["images"] = [{"names": [image]} for image in images]
    return node


@pytest.mark.parametrize(
    ("has_bundle", "nodes", "lacking"),
    [
        (True, {"cp-1": (), "worker-1": (WEB,)}, None),
        (True, {"cp-1": (PAUSE,), "worker-1": (PAUSE,)}, f"worker-1 lacks {WEB}"),
        (True, {"cp-1": (PAUSE,), "worker-1": ()}, None),
        (False, {"cp-1": (PAUSE,), "worker-1": (WEB,)}, f"cp-1 lacks {WEB}"),
        (False, {"cp-1": (WEB,), "worker-1": (WEB,)}, None),
        (False, {"cp-1": [f"docker.io/library/{n}:1" for n in range(50)]}, None),
    ],
)
def test_a_missing_image_is_named_with_the_node(
    has_bundle: bool, nodes: dict[str, tuple[str, ...]], lacking: str | None
) -> None:
    spec = own().model_copy(
        update={
            "addons": {"mine": {}},
            "artifacts": ClusterSpec().artifacts.model_copy(update={"bundle": "/site.bundle"}),
        }
    )
    images = (Image("addon-mine-web", WEB, "sha256:0"),) if has_bundle else ()
    steps = enabled_addons.steps(spec, Catalog("v1.37.3", "amd64", (), images), receivers=frozenset({"cp-1"}))
    [step] = [step for step in steps if isinstance(step, enabled_addons.RequireImages)]
    api = FakeApi(*(a_node(name, *present) for name, present in nodes.items()))
    found = step.check(View(FakeHost(), api), Values())
    assert (found.message if isinstance(found, Blocked) else None) == lacking
    assert lacking or found == Ok()
