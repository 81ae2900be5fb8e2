"""A client of image registries: pulls images, logs in, and reads credentials files."""

from __future__ import annotations

import base64
import binascii
import contextlib
import dataclasses
import functools
import json
import re
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import urlencode, urlsplit

from kubeboot.artifacts import download, http, oci
from kubeboot.artifacts.download import DownloadRequest
from kubeboot.artifacts.http import Body, ChecksumMismatch, DownloadError, HttpClient, Response
from kubeboot.artifacts.mirrors import Mirrors, Reference
from kubeboot.artifacts.oci import INDEXES, MANIFESTS, Manifest
from kubeboot.base import errors, user_files
from kubeboot.base.quoting import arg

ACCEPT = ", ".join((*INDEXES, *MANIFESTS))
T = TypeVar("T")


class Registries:
    """The registries and mirrors of a run."""

    def __init__(self, web: HttpClient, mirrors: Mirrors, credentials: Credentials) -> None:
        self._mirrors = mirrors
        self._access = AuthenticatedClient(web, credentials)
        self.open = self._access.open
        self.public_url = self._access.public_url
        self.is_open = self._access.is_open

    def resolve(self, name: str, arch: str, index: str = "") -> tuple[Manifest, str]:
        """Return the manifest that a tag refers to now, and the repository URL that sent it over https.

        `index`: the digest that the tag must have in the image's own registry. A mirror may have built a
        different index.
        """

        reference = Reference.parse(name)

        def resolve_at(base: str) -> Manifest:
            is_mirror = base not in Mirrors().repositories(reference)
            return self._resolve(base, reference.tag, arch, "" if is_mirror else index)

        return self._from_first_registry(name, resolve_at)

    def manifest(self, name: str, digest: str) -> Manifest:
        """Return a platform's manifest, by digest."""
        return self._from_first_registry(name, lambda base: self._by_digest(base, digest))[0]

    def document(self, name: str, digest: str) -> bytes:
        """Return an index or a manifest, by digest."""
        return self._from_first_registry(name, lambda base: self._document(base, digest))[0][0]

    def blob(self, name: str, blob: oci.Descriptor) -> DownloadRequest:
        """Return the download of a layer or config."""
        bases = self._mirrors.repositories(Reference.parse(name))
        urls = tuple(f"{base}/blobs/{blob.digest}" for base in bases)
        return DownloadRequest(f"a layer of {name}", blob.sha256, urls, blob.size)

    def _from_first_registry(self, name: str, request: Callable[[str], T]) -> tuple[T, str]:
        """Return the answer of the first registry that has the image, and its repository URL."""
        return download.first_answer(
            name, self._mirrors.repositories(Reference.parse(name)), request, "image "
        )

    def _resolve(self, base: str, tag: str, arch: str, index: str) -> Manifest:
        if not base.startswith("https://"):
            raise DownloadError("is not https: tags are only resolved over verified TLS")
        data, content_type = self._document(base, tag)
        if index and oci.digest(data) != index:
            raise ChecksumMismatch(f"has a different image at {tag}: {oci.digest(data)} instead of {index}")
        with decoding_errors():
            media_type = oci.parse_object(data).get("mediaType") or content_type
            if media_type in INDEXES:
                return self._by_digest(base, oci.select_platform(oci.parse_object(data), arch))
            return oci.parse_manifest(data, content_type)

    def read_tag(self, base: str, tag: str) -> Mapping[str, Any]:
        """Return the index or manifest of a tag, unparsed; empty when the tag does not exist."""
        with self.open(f"{base}/manifests/{tag}", {"Accept": ACCEPT}) as reply:
            if reply.status == 404:
                return {}
            if failure := status_failure(reply):
                raise failure
            with decoding_errors():
                return oci.parse_object(reply.read(MAX_DOCUMENT_SIZE))

    def _by_digest(self, base: str, digest: str) -> Manifest:
        data, content_type = self._document(base, digest)
        with decoding_errors():
            return oci.parse_manifest(data, content_type)

    def _document(self, base: str, reference: str) -> tuple[bytes, str]:
        """A manifest, verified by the requested digest or the one in the answer, and its content type."""
        with self.open(f"{base}/manifests/{reference}", {"Accept": ACCEPT}) as reply:
            if failure := status_failure(reply):
                raise failure
            data = reply.read(MAX_DOCUMENT_SIZE)
        stated_digest = reply.headers.get("docker-content-digest", "")
        expected_digest = reference if reference.startswith("sha256:") else stated_digest
        if expected_digest.startswith("sha256:") and oci.digest(data) != expected_digest:
            raise ChecksumMismatch(f"sent the wrong content: {oci.digest(data)} instead of {expected_digest}")
        return data, reply.headers.get("content-type", "")


def status_failure(reply: Response) -> DownloadError | None:
    """Return the DownloadError for an unsuccessful status, including the registry's own messages."""
    failure = http.status_failure(reply)
    if failure is not None and (words := _error_messages(reply)):
        why = f"{failure.message}: {words}"
        return http.NotPublished(why) if isinstance(failure, http.NotPublished) else failure.reworded(why)
    return failure


def _error_messages(reply: Response) -> str:
    """The messages in an answer (OCI distribution specification, "Error codes"); empty if it has none."""
    try:
        reported = oci.parse_object(reply.read(MAX_ERROR_SIZE))["errors"]
        words = "; ".join(str(each.get("message") or each["code"]) for each in reported)
    except (DownloadError, *oci.UNREADABLE):
        return ""
    return "".join(character if character.isprintable() else " " for character in words[:_LONGEST_MESSAGE])


# Authentication: with a password, or with a token from a token server.

MAX_DOCUMENT_SIZE = 4 << 20
"""Maximum bytes of a manifest, or of a token server's answer."""
MAX_ERROR_SIZE = 64 << 10
_LONGEST_MESSAGE = 500
_WORD = r"[\w!#$%&'*+.^`|~-]+"
_CHALLENGES = re.compile(rf'({_WORD})(?:\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s",]*)))?')


@dataclasses.dataclass(frozen=True)
class Challenge:
    """An authentication challenge; names are in lower case."""

    scheme: str
    parameters: Mapping[str, str]


def challenges(header: str) -> tuple[Challenge, ...]:
    """Parse one or more WWW-Authenticate headers, joined by commas (RFC 9110, 11.6.1)."""
    parsed: list[tuple[str, dict[str, str]]] = []
    for match in _CHALLENGES.finditer(header):
        name, quoted, unquoted = match[1].lower(), match[2], match[3]
        if quoted is None and unquoted is None:
            parsed.append((name, {}))
        elif parsed:
            parsed[-1][1][name] = unquoted if quoted is None else re.sub(r"\\(.)", r"\1", quoted)
    return tuple(Challenge(*challenge) for challenge in parsed)


class LoginRequired(DownloadError):
    """The registry requires a login, and none is configured."""


class AuthenticatedClient:
    """Requests to registries with authentication. Thread-safe."""

    def __init__(self, web: HttpClient, credentials: Credentials) -> None:
        self._web = web
        self._credentials = credentials
        self._lock = threading.Lock()
        self._authorizations: dict[tuple[str, str], str] = {}

    @contextlib.contextmanager
    def open(
        self, url: str, headers: Mapping[str, str], method: str = "GET", body: Body = None
    ) -> Iterator[Response]:
        """Send a request to a registry, with a login if the registry requires it.

        After a redirect to another server that requires a login, only that server's own login is sent to it.
        """
        scope = _scope(url, method)
        authorization = self._authorizations.get((http.origin(url), scope))
        with contextlib.ExitStack() as stack:
            login_headers = {"Authorization": authorization} if authorization else {}
            reply = stack.enter_context(self._web.open(url, {**headers, **login_headers}, method, body))
            if reply.status == 401:
                server_url, offered_logins = reply.url, challenges(reply.headers.get("www-authenticate", ""))
                stack.close()
                login_headers = {"Authorization": self._log_in(server_url, scope, offered_logins)}
                reply = stack.enter_context(
                    self._web.open(server_url, {**headers, **login_headers}, method, body)
                )
                if reply.status == 401:
                    raise self._login_failure(server_url)
            yield reply

    def _log_in(self, url: str, scope: str, offered: Sequence[Challenge]) -> str:
        """Create an Authorization header for one of the challenges; a token is preferred to a password."""
        login = self._login(url)
        if login.registry_token:
            header = f"Bearer {login.registry_token}"
        elif bearer := next(
            (challenge for challenge in offered if _has_safe_token_server(challenge, url)), None
        ):
            header = f"Bearer {self._token(url, bearer.parameters, scope, login)}"
        elif login.password and any(challenge.scheme == "basic" for challenge in offered):
            header = login.basic
        elif offered and all(challenge.scheme == "bearer" for challenge in offered):
            raise DownloadError("requires a token from a server without https")
        else:
            raise self._login_failure(url)
        with self._lock:
            self._authorizations[http.origin(url), scope] = header
        return header

    def _configured_login(self, url: str) -> Login | None:
        host = urlsplit(url).netloc.rpartition("@")[2]
        return self._credentials.find(host, _repository(url))

    def _login(self, url: str) -> Login:
        """Return the login for a server; empty without https, so that no secret is sent."""
        return (self._configured_login(url) if url.startswith("https://") else None) or Login()

    def _login_failure(self, url: str) -> DownloadError:
        """Return why the login to a server failed."""
        login = self._configured_login(url)
        if login is None:
            hint = f"set artifacts.credentialsFile to a file with the registry's login: {PODMAN_LOGIN}"
            return LoginRequired("requires credentials, but none are configured for it", hint=hint)
        if login.store:
            why = f"requires credentials that are kept in the credential store `{login.store}`"
            return DownloadError(f"{why}, which kubeboot does not support", hint=PODMAN_LOGIN)
        if not url.startswith("https://"):
            why = "requires credentials, but kubeboot sends them only over https"
            return DownloadError(why, hint="enable TLS on the registry, or allow anonymous pulls")
        return DownloadError(
            "does not accept the configured credentials", hint="log in to the registry again"
        )

    def _token(self, url: str, parameters: Mapping[str, str], scope: str, login: Login) -> str:
        """Get a token for this login, which is only sent over https."""
        realm, scopes = parameters["realm"], (parameters.get("scope") or scope).split()
        service = [("service", parameters["service"])] if parameters.get("service") else []
        secure = realm.startswith("https://")
        if login.identity_token and secure:
            form = [("grant_type", "refresh_token"), ("client_id", "kubeboot"), ("scope", " ".join(scopes))]
            body = urlencode([*form, *service, ("refresh_token", login.identity_token)]).encode()
            kind = {"Content-Type": "application/x-www-form-urlencoded"}
            request = self._web.open(realm, kind, "POST", body)
        else:
            query = urlencode([*service, *(("scope", each) for each in scopes)])
            headers = {"Authorization": login.basic} if login.password and secure else {}
            request = self._web.open(f"{realm}{'&' if '?' in realm else '?'}{query}", headers)
        with request as reply:
            if reply.status == 401:
                raise self._login_failure(url)
            if failure := http.status_failure(reply):
                raise failure.reworded(f"returns no token: {failure.message}")
            with decoding_errors():
                answer = oci.parse_object(reply.read(MAX_DOCUMENT_SIZE))
                return str(answer.get("token") or answer["access_token"])

    def public_url(self, url: str, size: int = 0) -> str | None:
        """Return the URL after redirects, if it works without a login or with an anonymous token; else None.

        The redirect after a login is secret: for some minutes its signature gives access to everybody. The
        request is therefore sent without any login. It asks only for the last of the file's `size` bytes.
        Any other failure raises DownloadError.
        """
        return download.ask(url, lambda _: self._public_url_once(url, size), is_last=False)

    def _public_url_once(self, url: str, size: int) -> str | None:
        try:
            with self._anonymous.open(url, {"Range": f"bytes={size - 1}-"} if size else {}) as reply:
                if reply.status == 403:
                    return None
                if failure := status_failure(reply):
                    raise failure
        except LoginRequired:
            return None
        needs_login = not self.is_open(url, url) and self._login(url) != Login()
        return reply.url if self.is_open(reply.url, url) and not needs_login else None

    def is_open(self, server: str, url: str) -> bool:
        """Return whether a server has taken part in `public_url` for this URL without a token or login."""
        has_token = (http.origin(server), _scope(url, "GET")) in self._anonymous._authorizations
        return not has_token and "@" not in urlsplit(server).netloc

    @functools.cached_property
    def _anonymous(self) -> AuthenticatedClient:
        return AuthenticatedClient(self._web, Credentials()) if self._credentials.logins else self


def _has_safe_token_server(challenge: Challenge, url: str) -> bool:
    """Return whether the challenge has a token server whose connection is as secure as the registry's."""
    realm = challenge.parameters.get("realm", "")
    safe = realm.startswith("https://") or (realm.startswith("http://") and url.startswith("http://"))
    return challenge.scheme == "bearer" and safe


def _repository(url: str) -> str:
    path = urlsplit(url).path.partition("/v2/")[2]
    return re.split(r"/(?:manifests|blobs)/", path)[0]


def _scope(url: str, method: str) -> str:
    """Return the token scope that a request needs."""
    actions = "pull" if method in ("GET", "HEAD") else "pull,push"
    return f"repository:{repository}:{actions}" if (repository := _repository(url)) else ""


@contextlib.contextmanager
def decoding_errors() -> Iterator[None]:
    """Turn errors in decoding a registry's response into a DownloadError."""
    try:
        yield
    except oci.UNREADABLE as error:
        raise DownloadError(f"did not respond like a container registry: {error}") from None


# Credentials files, as `docker login` and `podman login` write them.

DOCKER_HUB = "docker.io"
_DOCKER_HUB_NAMES = ("index.docker.io", "registry-1.docker.io")
PODMAN_LOGIN = "`podman login --authfile FILE REGISTRY` writes a file that contains the password"

UNREADABLE = (ValueError, TypeError, AttributeError, KeyError, binascii.Error)


@dataclasses.dataclass(frozen=True)
class Login:
    """A login to a registry: one of these fields. `store`: the credential helper that has the password."""

    password: str = dataclasses.field(default="", repr=False)
    """`user:password`"""
    identity_token: str = dataclasses.field(default="", repr=False)
    """A refresh token for a token server (OAuth 2)."""
    registry_token: str = dataclasses.field(default="", repr=False)
    """A bearer token for the registry itself."""
    store: str = ""

    @property
    def basic(self) -> str:
        """The Authorization header for the password."""
        return "Basic " + base64.b64encode(self.password.encode()).decode()


@dataclasses.dataclass(frozen=True)
class Credentials:
    """Logins by registry (`registry.example:5000`) or repository prefix (`registry.example/team`).

    `stores`: credential helpers by registry; the one for all other registries has the name `""`.
    """

    logins: Mapping[str, Login] = dataclasses.field(default_factory=dict, repr=False)
    stores: Mapping[str, str] = dataclasses.field(default_factory=dict)

    def find(self, host: str, repository: str = "") -> Login | None:
        """Return the most specific login for a repository; None when there is none."""
        name = f"{registry_host(host)}/{repository}".rstrip("/")
        while name not in self.logins and "/" in name:
            name = name.rpartition("/")[0]
        if name in self.logins:
            return self.logins[name]
        store = self.stores.get(registry_host(host), self.stores.get(""))
        return Login(store=store) if store else None


def registry_host(host: str) -> str:
    """Return the registry's canonical name: Docker Hub has several names, and port 443 is the default."""
    name = host.lower().removesuffix(":443")
    return DOCKER_HUB if name in _DOCKER_HUB_NAMES else name


def read(path: str) -> Credentials:
    """Read a credentials file; ConfigInvalid (KB_CREDENTIALS), without its content, when it is not valid."""
    file = Path(path)
    try:
        if file.stat().st_mode & 0o007:
            raise _credentials_error(path, "is accessible to all users", f"chmod 600 {arg(path, own=True)}")
        return parse(user_files.read(file, 1 << 20))
    except OSError as error:
        raise _credentials_error(path, f"cannot be read: {user_files.describe(error)}") from None
    except UNREADABLE:
        raise _credentials_error(path, "is not a registry credentials file", PODMAN_LOGIN) from None


def parse(data: bytes) -> Credentials:
    """Parse a credentials file; NotText or one of UNREADABLE when it is not valid."""
    body = json.loads(user_files.decode(data))
    helpers = {
        registry_host(_host_of(name)): str(store) for name, store in body.get("credHelpers", {}).items()
    }
    stores = helpers | ({"": str(body["credsStore"])} if body.get("credsStore") else {})
    entries = body.get("auths", {}) if stores else body["auths"]
    logins = {_login_key(name): login for name, entry in entries.items() if (login := _login(entry))}
    return Credentials(logins, stores)


def kubelet_problem(data: bytes) -> str | None:
    """Return why the kubelet cannot use a credentials file; it supports passwords alone."""
    try:
        credentials = parse(data)
    except user_files.NotText as error:
        return f"cannot be read: {user_files.describe(error)}"
    except UNREADABLE:
        return "is not valid"
    if any(login.password and not login.identity_token for login in credentials.logins.values()):
        return None
    if credentials.stores:
        return f"has no password: `{min(credentials.stores.values())}` stores them elsewhere"
    return (
        "has tokens and no password, and the kubelet can only use passwords" if credentials.logins else None
    )


def _login(entry: Mapping[str, Any]) -> Login | None:
    """Return an entry's login; None for an empty entry."""
    password = _decode_password(entry["auth"]) if entry.get("auth") else ""
    if not password and (entry.get("username") or entry.get("password")):
        password = f"{entry.get('username', '')}:{entry.get('password', '')}"
    login = Login(password, str(entry.get("identitytoken") or ""), str(entry.get("registrytoken") or ""))
    return login if login != Login() else None


def _decode_password(auth: str) -> str:
    """Decode `user:password` from base64, with or without padding."""
    text = base64.b64decode(auth + "=" * (-len(auth) % 4), validate=True).decode()
    if ":" not in text:
        raise ValueError("no user name and password")
    return text


def _login_key(name: str) -> str:
    """Return an entry's key for `Credentials.find`. URLs, which docker writes, mean the whole registry."""
    host, *path = name.partition("://")[2].split("/")[:1] if "://" in name else name.split("/")
    if path and path[0] in ("v1", "v2"):
        path = []
    return "/".join((registry_host(host), *filter(None, path)))


def _host_of(name: str) -> str:
    return name.rpartition("://")[2].partition("/")[0]


def _credentials_error(path: str, why: str, hint: str | None = None) -> errors.ConfigInvalid:
    return errors.ConfigInvalid(f"the credentials file {path} {why}", hint=hint, reason="KB_CREDENTIALS")
