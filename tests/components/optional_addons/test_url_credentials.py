"""The credentials in a URL-valued option are stored only in Secrets, and are never printed."""

from __future__ import annotations

import base64
from typing import Any

import pytest

from kubeboot.base import log
from kubeboot.config import url_credentials
from tests.cluster.protections.scene import Scene

URL = "https://ops:hunter2@alerts.example.org"
ENABLE = "addon enable victoria-metrics --no-wait -v --set storageClass=fast --set alertmanager="


@pytest.mark.parametrize("password", ["hunter2", "hunter2@x", "x/hunter2#?", "1hunter2%40", "x,'hunter2"])
@pytest.mark.parametrize("user", ["https://ops", "redis://", "https://ops@example.org"])
def test_a_password_is_hidden_at_any_depth(user: str, password: str) -> None:
    url, hidden = f"{user}:{password}@db:99/x", f"{user.partition(':')[0]}://***@db:99/x"
    assert url_credentials.hide({"urls": [url, 1]}) == {"urls": [hidden, 1]}
    assert log.Redactor().redact(f"cannot use {url}") == f"cannot use {hidden}"


@pytest.mark.parametrize("url", ["https://hunter2@host/", "https://host/hook?a=1&access_token=hunter2&b=2"])
def test_a_token_is_hidden(url: str) -> None:
    assert url_credentials.hide(url) == url.replace("hunter2", "***")


@pytest.mark.parametrize(
    "text", ["ops@example.org", "ssh://git@host/x", "oci://host:5000/x@sha256:1", "http://[::1]:80/@x"]
)
def test_other_values_are_shown(text: str) -> None:
    assert not url_credentials.are_in(text) and log.Redactor().redact(text) == text


@pytest.mark.parametrize(
    "text",
    [
        *(
            f"https://ops:{each}@am.example"
            for each in ("hun ter2", "hun\nter2", " hun", "12 hun", "a@b\thun")
        ),
        "https://my user:hun@am.example",
        "https://am.example/?password=hun ter2",
        "--url=https://ops:hun ter2@am.example",
        "http://first:9093,https://ops:hun ter2@am.example",
    ],
)
def test_credentials_with_white_space_are_found(text: str) -> None:
    assert url_credentials.have_white_space({"urls": [text]})
    assert not any(part in url_credentials.hide(text) for part in ("hun", "ter2"))


@pytest.mark.parametrize(
    "text",
    [
        URL,
        f"{URL}\n",
        f"{URL} {URL}",
        f"use {URL} or ask ops@example.org",
        "see http://wiki:8080 or ask ops@example.org",
        "see https://wiki: ask ops@example.org",
        "https://wiki/page by: ops@example.org",
        "url: redis://db:$PORT\nowner: ops@example.org",
    ],
)
def test_text_around_a_url_is_allowed(text: str) -> None:
    assert not url_credentials.have_white_space(text)


def showing(scene: Scene, password: str) -> set[str]:
    return {
        key.split("/")[2] for key, each in scene.store.entries().items() if password.encode() in each.json
    }


def pods(scene: Scene) -> Any:
    return scene.store.get("deployments", "monitoring/victoria-metrics")["spec"]["template"]


def notifier(scene: Scene) -> str:
    container = pods(scene)["spec"]["containers"][-1]
    variable = container["env"][0]
    assert "-envflag.enable" in container["args"] and variable["name"] == "notifier_url"
    source = variable["valueFrom"]["secretKeyRef"]
    secret = scene.store.get("secrets", f"monitoring/{source['name']}")
    return base64.b64decode(secret["data"][source["key"]]).decode()


@pytest.mark.sim
@pytest.mark.slow
def test_only_the_pod_gets_the_password() -> None:
    scene = Scene()
    for line in (
        f"{ENABLE}{URL} --dry-run",
        ENABLE + URL,
        "addon show victoria-metrics",
        "addon list -o json",
    ):
        assert "hunter2" not in scene.centre.run(line, on="cp-1").text
    first = pods(scene)
    scene.local("addon enable victoria-metrics --no-wait")
    assert notifier(scene) == URL and not showing(scene, "hunter2") and pods(scene) == first
    scene.local(ENABLE + URL.replace("2", "3"))
    assert "hunter3" in notifier(scene) and pods(scene) != first
    scene.local(f"{ENABLE}https://alerts.example.org")
    assert not any("victoria-metrics" in name for name in scene.store.tables["secrets"])


@pytest.mark.sim
@pytest.mark.slow
def test_the_pods_of_an_earlier_version_run_until_the_password_changes() -> None:
    scene = Scene()
    with pytest.MonkeyPatch.context() as earlier:
        earlier.setattr(url_credentials, "are_in", lambda value: False)
        earlier.setattr(url_credentials, "fingerprint", lambda url: "")
        scene.local(ENABLE + URL)
    first = pods(scene)
    assert "configmaps" in showing(scene, "hunter2")
    assert "hunter2" not in scene.local(f"{ENABLE}https://other.example.org --dry-run").text
    assert "change them" in scene.local("addon enable victoria-metrics --no-wait").text
    assert pods(scene) == first and "configmaps" not in showing(scene, "hunter2")
    scene.local(ENABLE + URL.replace("2", "3"))
    assert "hunter3" in notifier(scene) and not showing(scene, "hunter")


@pytest.mark.sim
@pytest.mark.slow
def test_a_template_that_exposes_the_password_is_refused() -> None:
    scene = Scene()
    rule = f'{{alert: A, expr: up, annotations: {{runbook: "{URL}"}}}}'
    result = scene.centre.run(f"{ENABLE}http://alerts --set 'rules=[{rule}]'", on="cp-1")
    assert result.code == 1 and "KB_ADDON" in result.text
    assert "whoever may read Deployment monitoring/own-rules" in result.text and "hunter2" not in result.text
    assert not showing(scene, "hunter2")


@pytest.mark.sim
@pytest.mark.slow
def test_a_password_with_white_space_is_refused_without_being_printed() -> None:
    scene = Scene()
    for password in ("hun ter2", "hun\nter2", "hun: ter2: x"):
        url = f"https://ops:{password}@am.example"
        file = scene.centre.config("cp-1", addons={"victoria-metrics": {"alertmanager": url}})
        for result in (
            scene.centre.run(f"{ENABLE}'{url}'", on="cp-1"),
            scene.centre.run(f"plan --config {file}"),
        ):
            assert result.code in (2, 4) and "%20" in result.text and not result.changes
            assert "hun" not in result.text and "ter2" not in result.text
