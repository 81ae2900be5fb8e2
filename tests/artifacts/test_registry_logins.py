"""Which server receives which credentials: challenges, token servers, redirects and uploads."""

from __future__ import annotations

import contextlib
import dataclasses
from collections.abc import Callable, Iterator, Mapping
from typing import Any
from urllib.parse import parse_qs, parse_qsl, urlsplit

import pytest

from kubeboot.artifacts import oci
from kubeboot.artifacts.http import DownloadError, Response
from kubeboot.artifacts.registry import AuthenticatedClient, Challenge, Credentials, Login, challenges

A, B, C = "https://a.example", "https://b.example", "https://c.example"
BLOB = f"{A}/v2/k8s/pause/blobs/sha256:1"
ALICE, BOB = Login("alice:in:wonderland"), Login("bob:builder")


@dataclasses.dataclass(frozen=True)
class Asked:
    """A request as a server sees it."""

    url: str
    authorization: str
    method: str
    body: bytes


class Servers:
    """A fake for all servers.

    `answer` returns the status, the headers, the body and the final URL after any redirects.
    """

    def __init__(self, answer: Callable[[Asked], tuple[int, Mapping[str, str], bytes, str]]) -> None:
        self.answer = answer
        self.asked: list[Asked] = []

    @contextlib.contextmanager
    def open(
        self, url: str, headers: Mapping[str, str], method: str = "GET", body: Any = None
    ) -> Iterator[Response]:
        data = b"".join(body()) if callable(body) else body or b""
        asked = Asked(url, headers.get("Authorization", ""), method, data)
        self.asked.append(asked)
        status, said, answer, end = self.answer(asked)
        yield Response(status, said, end or url, iter((answer,)))

    def at(self, host: str) -> list[Asked]:
        return [each for each in self.asked if each.url.startswith(host)]


def access(servers: Servers, **logins: Login) -> AuthenticatedClient:
    web: Any = servers
    return AuthenticatedClient(web, Credentials({f"{name}.example": login for name, login in logins.items()}))


def closed(challenge: str, *, end: str = "") -> Servers:
    """Return a registry that accepts any token or password, with server C as its token server."""

    def answer(asked: Asked) -> tuple[int, Mapping[str, str], bytes, str]:
        if asked.url.startswith(C):
            return 200, {}, b'{"token": "granted"}', ""
        if asked.authorization and asked.url.startswith(end or A):
            return 200, {}, b"data", ""
        return 401, {"www-authenticate": challenge}, b"", end

    return Servers(answer)


def get(to: AuthenticatedClient, url: str = BLOB, **more: Any) -> int:
    with to.open(url, {}, **more) as reply:
        return reply.status


def test_a_challenge_is_answered_with_the_login_of_the_server_that_sent_it() -> None:
    servers = closed(f'Bearer realm="{C}/token"', end=f"{B}/cdn?signature=x")
    assert get(access(servers, a=ALICE, b=BOB)) == 200
    (token,) = servers.at(C)
    assert token.authorization == BOB.basic
    assert [each.authorization for each in servers.at(A)] == [""]
    assert [each.authorization for each in servers.at(B)] == ["Bearer granted"]


def test_a_redirect_target_does_not_receive_the_credentials_of_another_server() -> None:
    servers = closed(f'Bearer realm="{C}/token"', end=f"{B}/cdn")
    get(access(servers, a=ALICE))
    assert ALICE.basic not in {each.authorization for each in servers.asked}


@pytest.mark.parametrize(
    "header",
    [
        f'Bearer realm="{C}/token",service="r", Basic realm="r"',
        f'Basic realm="r", Bearer realm="{C}/token",service="r"',
        f'Bearer Realm="{C}/token" , SERVICE="r"',
        f"bearer  realm = {C}/token ,service=r",
        f'Negotiate, Basic realm="a, b=\\"c\\"",Bearer realm="{C}/token",service="r"',
    ],
)
def test_every_form_of_a_challenge_is_understood(header: str) -> None:
    servers = closed(header)
    assert get(access(servers, a=ALICE)) == 200
    (token,) = servers.at(C)
    assert token.authorization == ALICE.basic
    assert parse_qs(urlsplit(token.url).query) == {"service": ["r"], "scope": ["repository:k8s/pause:pull"]}


def test_challenges_have_their_own_parameters() -> None:
    header = 'Basic realm="quoted \\"x\\", y", charset=UTF-8, BEARER REALM="z"'
    assert challenges(header) == (
        Challenge("basic", {"realm": 'quoted "x", y', "charset": "UTF-8"}),
        Challenge("bearer", {"realm": "z"}),
    )
    assert challenges("") == ()


def test_basic_authentication_is_used_when_the_token_server_has_no_https() -> None:
    servers = closed('Bearer realm="http://c.example/token", Basic realm="r"')
    assert get(access(servers, a=ALICE)) == 200
    assert servers.asked[-1].authorization == ALICE.basic


def test_each_scope_is_sent_as_a_separate_parameter() -> None:
    wanted = ["repository:k8s/a:pull,push", "repository:k8s/b:pull"]
    servers = closed(f'Bearer realm="{C}/token?x=1",scope="{" ".join(wanted)}"')
    get(access(servers), method="POST")
    assert parse_qs(urlsplit(servers.at(C)[0].url).query) == {"x": ["1"], "scope": wanted}


def test_an_identity_token_is_exchanged_for_a_token() -> None:
    servers = closed(f'Bearer realm="{C}/oauth2/token",service="a.example"')
    login = Login("00000000-0000-0000-0000-000000000000:", identity_token="refresh me")
    assert get(access(servers, a=login)) == 200
    (asked,) = servers.at(C)
    assert (asked.method, asked.url, asked.authorization) == ("POST", f"{C}/oauth2/token", "")
    assert dict(parse_qsl(asked.body.decode())) == {
        "grant_type": "refresh_token",
        "client_id": "kubeboot",
        "service": "a.example",
        "scope": "repository:k8s/pause:pull",
        "refresh_token": "refresh me",
    }


def test_a_registry_token_is_sent_unchanged_as_a_bearer_token() -> None:
    servers = closed('Basic realm="r"')
    assert get(access(servers, a=Login(registry_token="t"))) == 200
    assert servers.asked[-1].authorization == "Bearer t"


def test_an_upload_restarts_after_a_login() -> None:
    servers = closed('Basic realm="r"')
    body = lambda: iter((b"one", b"two"))  # noqa: E731
    assert get(access(servers, a=ALICE), method="PUT", body=body) == 200
    assert [each.body for each in servers.asked] == [b"onetwo", b"onetwo"]


HTTP = BLOB.replace("https://", "http://")


@pytest.mark.parametrize(
    ("url", "login", "why"),
    [
        (BLOB, None, "none are configured"),
        (BLOB, Login(store="ecr-login"), "in the credential store `ecr-login`"),
        (BLOB, ALICE, "does not accept the configured credentials"),
        (HTTP, ALICE, "only over https"),
    ],
)
@pytest.mark.parametrize("challenge", ['Basic realm="r"', f'Bearer realm="{C}/token"'])
def test_a_login_that_fails_is_explained(url: str, login: Login | None, why: str, challenge: str) -> None:
    servers = Servers(lambda asked: (401, {"www-authenticate": challenge}, b"", ""))
    with pytest.raises(DownloadError, match=why) as caught:
        get(access(servers, **({"a": login} if login else {})), url)
    assert caught.value.hint and not caught.value.is_temporary
    if url == HTTP:
        assert {each.authorization for each in servers.asked} == {""}


@pytest.mark.parametrize(
    ("arch", "variants", "chosen"),
    [
        ("amd64", ("v3", "", "v2"), ""),
        ("amd64", ("v3", "v1"), "v1"),
        ("amd64", ("v3", "v2"), "v2"),
        ("arm64", ("v9", "v8"), "v8"),
    ],
)
def test_the_image_that_every_cpu_can_run_is_chosen(
    arch: str, variants: tuple[str, ...], chosen: str
) -> None:
    digests = {variant: f"sha256:{number:064}" for number, variant in enumerate(variants)}
    entries = [
        {
            "mediaType": "m",
            "size": 1,
            "digest": digest,
            "platform": {"os": "linux", "architecture": arch, **({"variant": v} if v else {})},
        }
        for v, digest in digests.items()
    ]
    assert oci.select_platform({"manifests": entries}, arch) == digests[chosen]
