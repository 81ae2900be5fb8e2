"""Fixtures for all test directories: fake servers, machines and commands."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import pytest

from kubeboot.artifacts.cache import Cache
from kubeboot.artifacts.http import HttpClient
from kubeboot.cluster.machine import affiliation, endpoint_check
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from tests.cli.actions import Actions, replaced
from tests.fakes import downloads, fleet
from tests.fakes import sshd as servers
from tests.fakes.download_scene import PATIENT, Scene
from tests.fakes.internet import User, a_release, using
from tests.fakes.sshd import Sshd

pytest_plugins = ["tests.fakes.races"]


@pytest.fixture
def sshd(tmp_path: Path) -> Iterator[Sshd]:
    """Start an sshd for this test only."""
    with servers.running(tmp_path / "sshd") as server:
        yield server


@pytest.fixture(scope="module")
def remote(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SshHost]:
    """Provide a host behind a real sshd, shared by all tests of a module."""
    with servers.running(tmp_path_factory.mktemp("sshd")) as sshd:
        host = SshHost(Connection(Login(sshd.name, sshd.ssh_config)))
        yield host
        host.close()


@pytest.fixture(scope="session")
def authority(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Return the path of the CA certificate that all fake download servers are signed with."""
    path = tmp_path_factory.mktemp("authority") / "ca.pem"
    path.write_bytes(downloads.authority().certificate)
    return str(path)


@pytest.fixture
def user(tmp_path: Path, authority: str) -> Iterator[User]:
    """Provide a user who downloads a release from a local fake of the upstream servers."""
    with using(tmp_path, authority, a_release()) as user:
        yield user


@pytest.fixture
def scene(tmp_path: Path, authority: str) -> Iterator[Scene]:
    """Provide a download server and its client."""
    site, web = downloads.Site(), HttpClient(authority, PATIENT, environ={})
    with downloads.serving(site) as url:
        yield Scene(site, url, Cache(tmp_path / "cache"), web, [], [])
        web.close()


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> fleet.World:
    """Provide a fleet whose machines only record the tasks that run on them."""
    return fleet.noted(monkeypatch)


@pytest.fixture
def acts() -> Iterator[Actions]:
    """Replace the action of every command with a stub that records its calls."""
    found = Actions()
    with contextlib.ExitStack() as stack:
        api = stack.enter_context(replaced("administrator")).return_value
        api.get.return_value = {"metadata": {}}
        stack.enter_context(mock.patch.object(affiliation, "has_cluster_files", return_value=True))
        for name in ("check_join_command", "check_kubeconfig"):
            stack.enter_context(mock.patch.object(endpoint_check, name))
        for name in found.answers:
            stack.enter_context(replaced(name, found.stand_in(name)))
        yield found


@pytest.fixture
def lab_state(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Point the lab state directory at a temporary path that contains no labs."""
    monkeypatch.setenv("KUBEBOOT_LAB_STATE", str(tmp_path / "state"))
    return tmp_path / "state"
