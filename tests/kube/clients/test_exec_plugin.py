"""A credential plugin is run as client-go runs it, but only from the user's own kubeconfig."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import pwd
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.cluster.machine import cluster_access, user_kubeconfig
from kubeboot.kube.clients import exec_plugin
from kubeboot.kube.clients.api import ApiAccessDenied
from kubeboot.kube.clients.client import Client
from kubeboot.kube.records import addon_records
from tests.cli.support import run
from tests.fakes import tls
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.kube.clients.test_kubeconfig import written
from tests.kube.support import always

V1 = "client.authentication.k8s.io/v1"
SCRIPT = """#!/bin/sh
cd "${0%/*}" || exit
echo "$(id -u) $HOME $TEAM $*" >>runs
printf %s "$KUBERNETES_EXEC_INFO" >request
cat output
"""


def credential(version: str = V1, **status: str) -> str:
    return json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": status})


@dataclasses.dataclass
class Home:
    """A directory with a kubeconfig and its plugin."""

    path: Path
    server: tls.Server

    @property
    def config(self) -> Path:
        return self.path / "config"

    @property
    def runs(self) -> list[str]:
        return [line for file in self.path.glob("runs") for line in file.read_text().splitlines()]

    @property
    def tokens(self) -> list[str]:
        return [each.headers["Authorization"].removeprefix("Bearer ") for each in self.server.requests]

    def configure(self, token: str = "", **fields: Any) -> None:
        extension = {"name": "client.authentication.k8s.io/exec", "extension": {"audience": "a"}}
        cluster = {"server": self.server.url, "certificate-authority": "ca.crt", "extensions": [extension]}
        plugin = {"apiVersion": V1, "command": "./plugin", "interactiveMode": "Never", **fields}
        self.config.write_bytes(written(cluster, {"exec": plugin, "token": token}))

    def prints(self, output: str) -> None:
        (self.path / "output").write_text(output)

    def connect(self) -> Client:
        return user_kubeconfig.load(str(self.config)).connect()


@pytest.fixture
def home() -> Iterator[Home]:
    """Other users cannot enter pytest's own temporary directories."""
    with tempfile.TemporaryDirectory() as directory, tls.serving(always(tls.Reply())) as server:
        made = Home(Path(directory), server)
        (made.path / "ca.crt").write_bytes(tls.authority().certificate)
        (made.path / "plugin").write_text(SCRIPT)
        (made.path / "plugin").chmod(0o755)
        made.configure()
        made.prints(credential(token="first"))
        yield made


def test_the_plugin_runs_once_with_its_arguments_variables_and_cluster(home: Home) -> None:
    home.configure(args=["get", "$HOME"], env=[{"name": "TEAM", "value": "shop"}], provideClusterInfo=True)
    with contextlib.closing(home.connect()) as api, ThreadPoolExecutor(2) as pool:
        list(pool.map(api.ask, ["/a", "/b"]))
    (only,) = home.runs
    assert only.endswith(" shop get $HOME") and home.tokens == ["first"] * 3
    request = json.loads((home.path / "request").read_text())
    assert request["spec"]["cluster"].pop("certificate-authority-data")
    spec = {"interactive": False, "cluster": {"server": home.server.url, "config": {"audience": "a"}}}
    assert request == {"apiVersion": V1, "kind": "ExecCredential", "spec": spec}


def test_v1beta1_needs_no_interactive_mode(home: Home) -> None:
    home.configure(apiVersion=f"{V1}beta1", interactiveMode=None)
    home.prints(credential(f"{V1}beta1", token="beta"))
    cluster_access.connect_with_kubeconfig(str(home.config)).close()
    assert home.tokens == ["beta"] and "cluster" not in (home.path / "request").read_text()


def test_a_command_is_relative_to_the_file_of_its_user(home: Home, tmp_path: Path) -> None:
    (tmp_path / "first").write_text("current-context: x")
    user_kubeconfig.load(str(tmp_path / "first"), str(home.config)).connect().close()
    assert home.tokens == ["first"]


def test_expired_and_refused_credentials_are_renewed(home: Home) -> None:
    home.prints(credential(token="first", expirationTimestamp="2020-01-01T00:00:00Z"))
    with contextlib.closing(home.connect()) as api:
        home.prints(credential(token="second", expirationTimestamp="2999-01-01T00:00:00.123456789+02:00"))
        api.ask("/")
        home.prints(credential(token="third"))
        home.server.answer = always(tls.failure(401, "Unauthorized"))
        for _ in range(2):
            with pytest.raises(ApiAccessDenied, match="your kubeconfig's plugin"):
                api.ask("/")
    assert home.tokens == ["first", "second", "second", "third"]


def test_a_renewed_client_certificate_gets_a_new_connection(home: Home) -> None:
    def issue(name: str) -> None:
        pair = tls.issued(tls.authority(), name)
        data = {"clientCertificateData": pair.certificate.decode(), "clientKeyData": pair.key.decode()}
        home.prints(credential(expirationTimestamp="2020-01-01T00:00:00Z", **data))

    with tls.serving(always(tls.Reply()), clients=tls.authority().certificate) as home.server:
        home.configure()
        issue("first")
        with contextlib.closing(home.connect()) as api:
            issue("second")
            api.ask("/")
    assert len({each.connection for each in home.server.requests}) == 2


def test_a_static_token_takes_precedence(home: Home) -> None:
    home.configure(token="static")
    with contextlib.closing(home.connect()) as api:
        api.ask("/")
    assert (home.tokens, home.runs) == (["static"], [])


@pytest.mark.parametrize(
    ("fields", "output", "message"),
    [
        ({"command": "./missing", "installHint": "see\nthe wiki"}, "", "or directory; see the wiki"),
        ({"command": "false", "args": ["hunter2"]}, "", "failed with exit code 1"),
        ({"command": ""}, "", "needs a command"),
        ({"apiVersion": f"{V1}alpha1"}, "", "needs the apiVersion"),
        ({"interactiveMode": None}, "", "needs an interactiveMode"),
        ({"interactiveMode": "Always"}, "", "needs a terminal"),
        ({"args": "hunter2"}, "", "a list as its args"),
        ({"env": {"A": "hunter2"}}, "", "`exec` is malformed"),
        ({}, "{hunter2", "returned no ExecCredential"),
        ({}, credential(f"{V1}beta1", token="hunter2"), "another apiVersion"),
        ({}, credential(), "neither a token nor"),
        ({}, credential(token="hunter2\r\nA: b"), "invalid characters"),
        ({}, credential(clientKeyData="hunter2"), "no matching client certificate"),
        ({}, credential(token="hunter2", expirationTimestamp="soon"), "invalid expirationTimestamp"),
    ],
)
def test_a_failure_is_explained_without_secrets(
    home: Home, fields: dict[str, Any], output: str, message: str
) -> None:
    home.configure(**fields)
    home.prints(output)
    with pytest.raises(errors.ConfigInvalid) as caught:
        home.connect()
    text = f"{caught.value.message}; {caught.value.hint}"
    assert message in text and "hunter2" not in text and not home.server.requests


def test_a_machines_kubeconfig_never_runs_a_plugin(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    home.configure(command=str(home.path / "plugin"))
    machine = FakeHost()
    machine.files["/etc/admin.conf"] = File(home.config.read_bytes())
    with pytest.raises(errors.ConfigInvalid, match="only from your own kubeconfig"):
        cluster_access.lazy_api(machine, ("/etc/admin.conf",)).list("v1", "Node")
    with pytest.raises(errors.ConfigInvalid, match="only from your own kubeconfig"):
        cluster_access.read_kubeconfig(str(home.config), None)
    monkeypatch.setattr(exec_plugin, "KUBERNETES_DIR", str(home.path))
    with pytest.raises(errors.ConfigInvalid, match="belong to the cluster"):
        home.connect()
    assert home.runs == []


def test_a_file_that_everyone_can_change_runs_no_plugin(home: Home) -> None:
    home.config.chmod(0o666)
    assert user_kubeconfig.load(str(home.config)).trusts(tls.authority().certificate)
    with pytest.raises(errors.ConfigInvalid, match="every user can change"):
        home.connect()
    assert home.runs == []


KUBERC = (
    "kind: Other\n---\napiVersion: kubectl.config.k8s.io/v1beta1\nkind: Preference\ncredentialPluginPolicy: "
)
ALLOW = "Allowlist\ncredentialPluginAllowlist: "
POLICIES = {
    "": True,
    "AllowAll": True,
    "DenyAll": False,
    "denyall": False,
    "Allowlist": False,
    "AllowAll\ncredentialPluginAllowlist: [command: plugin]": False,
    ALLOW + "[command: other, command: plugin]": True,
    ALLOW + "[name: HOME/plugin]": True,
    ALLOW + "[command: /elsewhere/plugin, command: 'plug*']": False,
}
"""Whether kubectl runs the plugin."""


def is_run(home: Home) -> bool:
    before = home.runs
    try:
        home.connect().close()
    except errors.ConfigInvalid as refusal:
        assert "kuberc" in refusal.message
    return home.runs != before


@pytest.mark.parametrize("command", ["plugin", "./plugin"])
def test_the_policy_in_kuberc_is_obeyed(home: Home, command: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("KUBERC")
    monkeypatch.setenv("HOME", str(home.path))
    monkeypatch.setenv("PATH", str(home.path), prepend=":")
    home.configure(command=command)
    assert is_run(home)
    (home.path / ".kube").mkdir()
    for policy, is_allowed in POLICIES.items():
        (home.path / ".kube/kuberc").write_text(KUBERC + policy.replace("HOME", str(home.path)))
        assert is_run(home) == is_allowed, policy
    for value, is_allowed in (("off", True), (os.devnull, True), (f"{home.path}/missing", False)):
        monkeypatch.setenv("KUBERC", value)
        assert is_run(home) == is_allowed, value


@pytest.mark.needs("linux", "root")
def test_another_users_plugin_never_runs_as_root(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    user = pwd.getpwnam("nobody")
    for path in (home.path, *home.path.iterdir()):
        os.chown(path, user.pw_uid, user.pw_gid)
    monkeypatch.setenv("SUDO_UID", "1")
    with pytest.raises(errors.ConfigInvalid, match="belongs to another user"):
        home.connect()
    monkeypatch.setenv("SUDO_UID", str(user.pw_uid))
    home.connect().close()
    assert [each.split()[:2] for each in home.runs] == [[str(user.pw_uid), user.pw_dir]]


@pytest.mark.parametrize("command", ["status", "doctor", "open headlamp", "addon list", "token list"])
@pytest.mark.parametrize(("status", "cause"), [(401, "your kubeconfig's plugin"), (403, "cannot list")])
def test_a_refused_user_is_told_the_cause(home: Home, command: str, status: int, cause: str) -> None:
    refusal = tls.failure(status, 'things is forbidden: User "oidc:ann" cannot list resource "things"')
    public = ("/readyz", "/version") if status == 403 else ()
    home.server.answer = lambda request: tls.Reply() if request.path in public else refusal
    ran = run(*command.split(), "--kubeconfig", str(home.config))
    assert ran.code == errors.Unreachable.exit_code and cause in ran.err
    assert "sudo" not in ran.err and not ran.out


def test_open_prints_no_address_that_the_user_may_not_open(home: Home) -> None:
    record = addon_records.Record("victoria-metrics", {}, ()).to_object()
    refusal = tls.failure(403, 'services is forbidden: User "oidc:ann" cannot get resource "services/proxy"')
    home.server.answer = lambda request: (
        refusal if "/proxy" in request.path else tls.reply({"items": [record]})
    )
    ran = run("open", "monitoring", "--dry-run", "--kubeconfig", str(home.config))
    assert ran.code == errors.Unreachable.exit_code and "services/proxy" in ran.err
