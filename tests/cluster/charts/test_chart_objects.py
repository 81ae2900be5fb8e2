"""An imported addon has the objects and images that `helm install` would give the cluster."""

from __future__ import annotations

import base64
import os
from pathlib import Path
from typing import Any

import pytest
from pytest import MonkeyPatch

from kubeboot.base import errors
from tests.every import every
from tests.fakes.charts import a_definition, a_deployment, an_object, import_shop, objects_of, use_chart

HEAD = "---\n# Source: shop/templates/a.yaml\napiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}\n"
DIGEST = f"@sha256:{'ab' * 32}"


def test_scalars_keep_their_meaning(monkeypatch: MonkeyPatch) -> None:
    braces = "{{{ a }}} {{% b" * 20
    use_chart(monkeypatch, lambda _: f"{HEAD}data: [=, 2024-01-31, 1e+06, '1e+06', y, 'y', '{braces}']")
    found = objects_of(import_shop())["ConfigMap/a"]["data"]
    assert repr(found) == repr(["=", "2024-01-31", 1000000, "1e+06", True, "y", braces])


@pytest.mark.slow
def test_size_limits_apply_to_each_object_separately(monkeypatch: MonkeyPatch) -> None:
    data = f"data: {{a: {'b' * 900_000}, c: [{'1,' * 21_000}]}}\n"
    use_chart(monkeypatch, lambda _: "".join(HEAD.replace("name: a", f"name: a{n}") + data for n in range(5)))
    assert len(objects_of(import_shop())) == 6


@pytest.mark.slow
@every(
    ("text", "words"),
    [
        (
            f"{HEAD}data: {{a: {'b' * 1_600_000}}}",
            "a.yaml: ConfigMap a is larger than etcd's limit of 1.5 MiB",
        ),
        (f"{HEAD}data: {base64.b64encode(os.urandom(1_100_000)).decode()}", "limit for an addon is 1 MiB"),
        (f"{HEAD}data: .inf", "a.yaml: line 6: JSON has no"),
        ("{stringData: {a: hunter2}, kind: Secret}", "as strings: a Secret$"),
        ("{apiVersion: apps/v1, kind: Deployment, metadata: {name: a}}", "spec of Deployment a must be"),
        ("[a]", "a document needs"),
    ],
)
def test_objects_that_no_cluster_would_accept_are_refused(
    monkeypatch: MonkeyPatch, text: str, words: str
) -> None:
    use_chart(monkeypatch, lambda _: text)
    with pytest.raises(errors.ConfigInvalid, match=words):
        import_shop()
    assert not Path("addons").exists()


def test_lists_are_expanded_generated_names_are_numbered_and_test_hooks_are_dropped(
    monkeypatch: MonkeyPatch,
) -> None:
    job = an_object(
        "batch/v1", "Job", "", {"generateName": "run-", "annotations": {"helm.sh/hook": "pre-install"}}
    )
    test = an_object("v1", "Pod", "try", {"annotations": {"helm.sh/hook": "test-success"}})
    items = {
        "apiVersion": "v1",
        "kind": "ConfigMapList",
        "items": [{"metadata": {"name": "a", "namespace": None}}],
    }
    use_chart(monkeypatch, lambda _: [job, job, test, items])
    done = import_shop(namespace="web")
    assert list(objects_of(done)) == ["Namespace/web", "Job/run-1", "Job/run-2", "ConfigMap/a"]
    assert objects_of(done)["ConfigMap/a"]["metadata"]["namespace"] == "web"
    assert done.hooks == ()


def test_a_foreign_kind_is_reported_with_the_addon_that_defines_it(monkeypatch: MonkeyPatch) -> None:
    use_chart(monkeypatch, lambda _: [a_definition("Installation")])
    assert import_shop(name="kinds").foreign_kinds == ()
    use_chart(monkeypatch, lambda _: [an_object("example.org/v1", "Installation", "default")])
    done = import_shop()
    assert done.foreign_kinds == ("Installation (example.org/v1)",)
    assert "enable the addon kinds first" in done.notes[0]
    assert "namespace" not in objects_of(done)["Installation/default"]["metadata"]


@every(("own", "used"), [("shop", "shop"), ("second", "second"), ("shop", "second")])
def test_the_namespace_of_privileged_pods_is_labelled(monkeypatch: MonkeyPatch, own: str, used: str) -> None:
    workload = a_deployment(meta={"namespace": used}, securityContext={"privileged": True})
    use_chart(monkeypatch, lambda _: [an_object("v1", "Namespace", own), workload])
    found = objects_of(import_shop()).items()
    assert [key for key, obj in found if "privileged" in obj["metadata"]["labels"].values()] == [
        f"Namespace/{used}"
    ]


@every(
    ("spec", "listed", "possible"),
    [
        ({"args": ["--worker-image", "example.org/b:1"]}, ["example.org/b:1"], []),
        ({"args": ["--engine-image", "shop/3engine:v1"]}, ["docker.io/shop/3engine:v1"], []),
        ({"args": [f"--worker=example.org/c{DIGEST}"]}, [f"example.org/c{DIGEST}"], []),
        ({"env": [{"name": "WORKER_IMAGE", "value": "redis:7"}]}, ["docker.io/library/redis:7"], []),
        ({"image": "example.org:5000/items:v3"}, ["example.org:5000/items:v3"], []),
        ({"plugin": "example.org/f:1"}, ["example.org/f:1"], []),
        ({"name": "a", "image": "example.org/g:latest"}, [], ["example.org/g:latest"]),
        ({"image": {"repository": "shop/h", "tag": "1"}}, [], ["shop/h:1"]),
        ({"script": "run example.org/i:1 now"}, [], ["example.org/i:1"]),
        (
            {"args": ["redis:6379", "https://example.org/a:1", "example.org/role:NoSchedule", "10.0.0.0/8"]},
            [],
            [],
        ),
        ({"IMAGE_REGISTRY": "example.org:5000", "apiVersion": "example.org/v1"}, [], []),
    ],
)
def test_images_are_listed_or_reported(
    monkeypatch: MonkeyPatch, spec: Any, listed: Any, possible: Any
) -> None:
    secret = an_object("v1", "Secret", "a", stringData={"login": "example.org/me:hunter2"})
    use_chart(
        monkeypatch,
        lambda _: [a_definition("Shop"), an_object("example.org/v1", "Shop", "a", spec=spec), secret],
    )
    done = import_shop()
    assert (list(done.addon.images.values()), list(done.possible_images)) == (listed, possible)
    assert objects_of(done)["Shop/a"]["spec"] == spec


@pytest.mark.parametrize("image", ["example:latest", "busybox", "auto", "localhost:5000/web", "$(IMAGE)"])
def test_an_image_without_a_version_is_left_as_written(monkeypatch: pytest.MonkeyPatch, image: str) -> None:
    use_chart(monkeypatch, lambda _: [a_deployment(image=image)])
    done = import_shop()
    assert objects_of(done)["Deployment/web"]["spec"]["template"]["spec"]["containers"][0]["image"] == image
    (note,) = done.notes
    assert f"`{image}` of Deployment shop/web" in note and "bundles omit it" in note
    assert not done.addon.images
