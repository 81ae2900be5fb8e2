"""containerd's mirrors and the kubelet's credentials: the files that are written, and their format."""

from __future__ import annotations

import base64
import json
import random
import tomllib

import pytest

from kubeboot.components.runtime import containerd
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec, Registry
from kubeboot.engine.step import Blocked, Drift, Ok, Step, Target, View
from kubeboot.engine.values import Values
from kubeboot.host.model import Facts
from kubeboot.kube.clients.api import NoApi
from kubeboot.plans import node_settings
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

ORIGIN = "/root/.docker/config.json"
LOGIN = json.dumps({"auths": {"r.example": {"auth": base64.b64encode(b"me:secret").decode()}}}).encode()


def a_node() -> NodeSettings:
    return node_settings.derive(ClusterSpec(), Facts(hostname="cp-1", default_source="192.0.2.1"), "worker")


def a_host() -> FakeHost:
    return FakeHost(name="cp-1", facts=Facts(hostname="cp-1"))


def test_mirrors_come_before_the_registry_in_their_order() -> None:
    made = containerd.hosts_toml(
        Registry(
            host="docker.io", mirrors=("https://one.example/hub", "http://10.0.0.5:5000"), ca_file="/ca.pem"
        )
    )
    found = tomllib.loads(made)
    assert list(found["host"]) == ["https://one.example/v2/hub", "http://10.0.0.5:5000/v2"]
    for host in found["host"].values():
        assert host == {"capabilities": ["pull", "resolve"], "override_path": True, "ca": "/ca.pem"}
    assert found["ca"] == "/ca.pem"
    assert "server" not in found


def test_a_registry_can_be_replaced() -> None:
    found = tomllib.loads(containerd.hosts_toml(Registry(host="ghcr.io", server="https://r.example/v2/ghcr")))
    assert found == {"server": "https://r.example/v2/ghcr", "override_path": True}


def test_a_path_is_escaped_correctly_for_toml() -> None:
    made = containerd.hosts_toml(Registry(host="r.example", ca_file='/etc/🔑/"our"/ca.pem'))
    assert tomllib.loads(made) == {"ca": '/etc/🔑/"our"/ca.pem'}


@pytest.mark.parametrize("host", ["docker.io", "_default", "registry.example.org:5000"])
def test_a_registrys_file_is_written_and_undone(host: str) -> None:
    spec = ClusterSpec(registries=(Registry(host=host, mirrors=("https://m.example",)),))
    (step,) = containerd.registry_steps(spec, a_node())
    assert ":" not in step.id
    machine = a_host()
    converges(step, machine)
    assert machine.read(f"/etc/containerd/certs.d/{host}/hosts.toml") == step.data  # type: ignore[attr-defined]


def test_nothing_is_written_without_registries() -> None:
    assert containerd.registry_steps(ClusterSpec(), a_node()) == ()


def credentials() -> containerd.EnsureCredentials:
    (step,) = containerd.registry_steps(ClusterSpec(registry_credentials_file=ORIGIN), a_node())
    assert isinstance(step, containerd.EnsureCredentials)
    return step


def test_credentials_are_copied_readable_only_by_root_and_never_shown() -> None:
    machine = a_host()
    machine.write(ORIGIN, LOGIN, 0o600)
    found = converges(credentials(), machine)
    assert machine.read(containerd.KUBELET_CREDENTIALS) == LOGIN
    stat = machine.stat(containerd.KUBELET_CREDENTIALS)
    assert stat is not None and stat.mode == 0o600
    assert found.diff is None and "secret" not in found.summary
    assert "secret" not in repr(credentials())


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_the_kubelet_gets_credentials_as_plain_utf_8(encoding: str) -> None:
    machine = a_host()
    machine.write(ORIGIN, LOGIN.decode().encode(encoding), 0o600)
    converges(credentials(), machine)
    assert machine.read(containerd.KUBELET_CREDENTIALS) == LOGIN


def test_new_credentials_replace_the_old_ones() -> None:
    machine = a_host()
    machine.write(ORIGIN, LOGIN, 0o600)
    machine.write(containerd.KUBELET_CREDENTIALS, b'{"auths": {}}', 0o644)
    assert isinstance(credentials().check(View(machine, NoApi()), Values()), Drift)
    credentials().apply(Target(machine, NoApi()), Values())
    assert credentials().check(View(machine, NoApi()), Values()) == Ok()
    stat = machine.stat(containerd.KUBELET_CREDENTIALS)
    assert stat is not None and stat.mode == 0o600


def test_credentials_are_kept_when_their_source_file_is_missing() -> None:
    machine = a_host()
    machine.write(containerd.KUBELET_CREDENTIALS, LOGIN, 0o600)
    assert credentials().check(View(machine, NoApi()), Values()) == Ok()


@pytest.mark.parametrize(
    "data", [None, b"", b"\xe4", b"[]", b"{}", b'{"auths": {"r": {"auth": "?"}}}', b'{"auths": 7}']
)
def test_missing_or_invalid_credentials_are_refused_without_showing_them(data: bytes | None) -> None:
    machine = a_host()
    if data is not None:
        machine.write(ORIGIN, data, 0o600)
    found = credentials().check(View(machine, NoApi()), Values())
    assert isinstance(found, Blocked)
    assert found.hint and ORIGIN in found.message


@pytest.mark.parametrize(
    "data", [{"auths": {"r.example": {}}, "credsStore": "pass"}, {"credHelpers": {"r.example": "pass"}}]
)
def test_credentials_that_are_in_a_store_are_not_copied(data: object) -> None:
    machine = a_host()
    machine.write(ORIGIN, json.dumps(data).encode(), 0o600)
    found = credentials().check(View(machine, NoApi()), Values())
    assert isinstance(found, Blocked) and "`pass` stores them elsewhere" in found.message
    assert "podman login --authfile" in (found.hint or "")


SERVERS = {
    "https://one.example": ("one.example", "https://one.example/v1/", "ONE.example:443"),
    "http://127.0.0.1:5000": ("127.0.0.1:5000", "http://127.0.0.1:5000"),
    "https://harbor.example/hub": ("harbor.example/hub",),
    "https://harbor.example/v2/all": ("harbor.example/all",),
    "https://v2.example/team/hub": ("v2.example", "v2.example/team"),
}
"""The names under which a login to each server may be stored."""


def logins(passwords: dict[str, str]) -> bytes:
    auths = {name: {"auth": base64.b64encode(each.encode()).decode()} for name, each in passwords.items()}
    return json.dumps({"auths": auths}).encode()


def hosts_step(entry: Registry, credentials_file: str | None = ORIGIN) -> Step:
    spec = ClusterSpec(registries=(entry,), registry_credentials_file=credentials_file)
    return containerd.registry_steps(spec, a_node())[0]


@pytest.mark.parametrize("seed", range(30))
def test_each_server_gets_its_own_login_and_no_other(seed: int) -> None:
    chance, machine = random.Random(seed), a_host()  # noqa: S311
    host = chance.choice(("docker.io", "_default", "r.example"))
    server, *mirrors = chance.sample(sorted(SERVERS), chance.randint(2, 4))
    entry = Registry(host=host, server=chance.choice((server, None)), mirrors=tuple(mirrors))
    known = {url: f"me:{url}" for url in SERVERS if chance.random() < 0.5}
    passwords = {chance.choice(SERVERS[url]): password for url, password in known.items()}
    machine.write(ORIGIN, logins(passwords | {"r.example": "me:origin", "docker.io": "me:origin"}), 0o600)
    drift = converges(hosts_step(entry), machine)
    path = f"/etc/containerd/certs.d/{host}/hosts.toml"
    written = tomllib.loads((machine.read(path) or b"").decode())
    headers = [each.get("header", {}).get("Authorization") for each in (written, *written["host"].values())]
    sent = [each and base64.b64decode(each.removeprefix("Basic ")).decode() for each in headers]
    assert sent == [known.get(url or "") for url in (entry.server, *mirrors)]
    stat = machine.stat(path)
    assert stat and stat.mode == (0o600 if any(sent) else 0o644)
    assert "Basic" not in repr(drift)


def test_a_mirrors_login_outlasts_its_source_and_is_not_shown_when_it_is_removed() -> None:
    entry, machine = Registry(host="docker.io", mirrors=("https://r.example",)), a_host()
    view = View(machine, NoApi())
    machine.write(ORIGIN, LOGIN, 0o600)
    for step in (credentials(), hosts_step(entry)):
        step.apply(Target(machine, NoApi()), Values())
    machine.remove(ORIGIN)
    assert hosts_step(entry).check(view, Values()) == Ok()
    drift = hosts_step(entry, None).check(view, Values())
    assert isinstance(drift, Drift) and "Basic" not in repr(drift)
