"""Selection of the credentials for a registry, and validation of the credentials file."""

from __future__ import annotations

import base64
import json
from pathlib import Path

import pytest

from kubeboot.artifacts import registry
from kubeboot.artifacts.registry import Login
from kubeboot.base import errors


def login(tmp_path: Path, data: object, mode: int = 0o600) -> str:
    path = tmp_path / "config.json"
    path.write_text(json.dumps(data))
    path.chmod(mode)
    return str(path)


def auth(text: str) -> dict[str, str]:
    return {"auth": base64.b64encode(text.encode()).decode()}


def test_credentials_are_found_by_their_registry(tmp_path: Path) -> None:
    found = registry.read(
        login(
            tmp_path,
            {
                "auths": {
                    "r.example:5000": auth("me:pass:word"),
                    "https://q.example/v2/": {"username": "you", "password": "word"},
                    "P.example:443": auth(":word"),
                    "helper.example": {},
                }
            },
        )
    )
    assert found.find("r.example:5000") == Login("me:pass:word")
    assert found.find("q.example", "any/thing") == Login("you:word")
    assert found.find("p.example") == Login(":word")
    assert found.find("helper.example") is None and found.find("r.example") is None
    assert "word" not in repr(found)
    assert Login("me:pass:word").basic == "Basic bWU6cGFzczp3b3Jk"


def test_the_most_specific_login_of_a_repository_wins() -> None:
    entries = {
        "r.example/a": auth("team-a:1"),
        "r.example/z": auth("team-z:1"),
        "r.example": auth("all:1"),
        "r.example/a/b/c": auth("one:1"),
    }
    found = registry.parse(json.dumps({"auths": entries}).encode())
    assert found.find("r.example", "a/b") == Login("team-a:1")
    assert found.find("r.example", "a/b/c") == Login("one:1")
    assert found.find("r.example", "ab/c") == Login("all:1")


@pytest.mark.parametrize(
    "name",
    [
        "https://index.docker.io/v1/", "https://index.docker.io/v1", "index.docker.io/v1/", "index.docker.io",
        "docker.io", "registry-1.docker.io", "docker.io/library", "https://registry-1.docker.io/v2/",
    ],
)  # fmt: skip
def test_docker_hub_credentials_are_found_under_all_its_names(name: str) -> None:
    found = registry.parse(json.dumps({"auths": {name: auth("me:1")}}).encode())
    assert found.find("registry-1.docker.io", "library/haproxy") == Login("me:1")


STORE = {"auths": {"r.example": {}}, "credsStore": "pass"}
HELPER = {"credHelpers": {"1.dkr.ecr.eu-central-1.amazonaws.com": "ecr-login"}}


def test_a_login_in_a_credential_store_or_helper_is_recognized() -> None:
    assert registry.parse(json.dumps(STORE).encode()).find("r.example", "x") == Login(store="pass")
    found = registry.parse(json.dumps(HELPER).encode())
    assert found.find("1.dkr.ecr.eu-central-1.amazonaws.com", "x") == Login(store="ecr-login")
    assert found.find("r.example") is None


@pytest.mark.parametrize(
    ("data", "why"),
    [
        (STORE, "has no password: `pass` stores them"),
        (HELPER, "has no password: `ecr-login` stores them"),
        ({"auths": {"r": auth("0:") | {"identitytoken": "t"}}}, "has tokens and no password"),
        ({"auths": {"r": auth("no colon")}}, "is not valid"),
        ({"auths": {"r": auth("me:1")}, "credsStore": "pass"}, None),
        ({"auths": {}}, None),
    ],
)
def test_credentials_that_the_kubelet_cannot_use_are_reported(data: object, why: str | None) -> None:
    found = registry.kubelet_problem(json.dumps(data).encode())
    assert found is None if why is None else why in (found or "")


@pytest.mark.parametrize(
    "data", [7, [], {}, {"auths": 7}, {"auths": {"r": 7}}, {"auths": {"r": {"auth": "%"}}}]
)
def test_a_malformed_credentials_file_is_refused(tmp_path: Path, data: object) -> None:
    with pytest.raises(errors.ConfigInvalid, match="is not a registry credentials file"):
        registry.read(login(tmp_path, data))


def test_a_world_readable_credentials_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigInvalid, match="is accessible to all users") as caught:
        registry.read(login(tmp_path, {"auths": {}}, 0o644))
    assert "chmod 600" in str(caught.value.hint)


def test_a_missing_credentials_file_is_named_in_the_error(tmp_path: Path) -> None:
    with pytest.raises(errors.ConfigInvalid, match="none cannot be read"):
        registry.read(str(tmp_path / "none"))
