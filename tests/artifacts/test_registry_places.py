"""Download URLs are passed to other machines only if they were obtained without credentials."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from typing import Any
from unittest import mock

import pytest

from kubeboot.artifacts.http import Response
from kubeboot.artifacts.mirrors import Mirrors
from kubeboot.artifacts.registry import Credentials, Login, Registries

HOST = "registry.example.org"
BLOB = f"https://{HOST}/v2/private/app/blobs/sha256:1"
SIGNED = "https://cdn.example.org/1?signature=x"
BEARER = f'Bearer realm="https://{HOST}/token",service="s"'


class Leads:
    """A registry that redirects to a signed URL once the client has answered the challenge in `wants`."""

    def __init__(self, wants: str) -> None:
        self.wants = wants

    @contextlib.contextmanager
    def open(
        self, url: str, headers: Mapping[str, str], method: str = "GET", body: object = None
    ) -> Iterator[Response]:
        if "/token" in url:
            yield Response(200, {}, url, iter((b'{"token": "t"}',)))
        elif self.wants and "Authorization" not in headers:
            yield Response(401, {"www-authenticate": self.wants}, url, iter(()))
        else:
            yield Response(200, {}, SIGNED, iter(()))


def place(wants: str, users: Mapping[str, str], url: str = BLOB) -> str | None:
    web: Any = Leads(wants)
    return Registries(
        web, Mirrors(), Credentials({host: Login(password) for host, password in users.items()})
    ).public_url(url)


@pytest.mark.parametrize("wants", ["", BEARER])
def test_a_redirect_url_obtained_anonymously_is_shared(wants: str) -> None:
    assert place(wants, {}) == SIGNED


@pytest.mark.parametrize("wants", [BEARER, 'Basic realm="x"'])
def test_a_redirect_url_obtained_with_credentials_is_not_shared(wants: str) -> None:
    assert place(wants, {HOST: "user:hunter2"}) is None


def test_a_temporary_error_is_retried() -> None:
    replies = [contextlib.nullcontext(Response(status, {}, SIGNED, iter(()))) for status in (503, 429, 200)]
    web = mock.Mock(open=mock.Mock(side_effect=replies))
    assert Registries(web, Mirrors(), Credentials()).public_url(BLOB) == SIGNED


def test_the_login_of_a_registry_behind_a_redirect_is_not_used_for_a_shared_url() -> None:
    def open_url(url: str, headers: Mapping[str, str], *_: object) -> Any:
        return Leads('Basic realm="x"').open(BLOB, headers)

    credentials = Credentials({HOST: Login("user:hunter2")})
    registries = Registries(mock.Mock(open=open_url), Mirrors(), credentials)
    assert registries.public_url(BLOB.replace(HOST, "redirector.example.org")) is None
