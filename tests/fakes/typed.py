"""`kubeboot init` and `kubeboot join` as a user runs them, on an in-memory machine."""

from __future__ import annotations

import contextlib
import io
from collections.abc import Iterator
from typing import Any
from unittest import mock

from kubeboot.base import timeouts
from kubeboot.cluster.etcd import dedicated
from kubeboot.cluster.etcd import local as etcd_local
from kubeboot.cluster.machine import artifact_source, cluster_access, endpoint_check, own_cluster
from kubeboot.cluster.options import (
    EtcdMachineOptions,
    EtcdMachineResult,
    InitOptions,
    InitResult,
    JoinOptions,
    JoinResult,
)
from kubeboot.cluster.setup import open_firewalls, preflight
from kubeboot.config import layers, loader
from kubeboot.config.etcd_access import EtcdInvitation
from kubeboot.config.layers import Purpose
from kubeboot.config.node import Role
from kubeboot.engine.events import Event
from kubeboot.engine.values import Secret
from kubeboot.host.local import LocalHost
from kubeboot.kube.bootstrap import discovery
from kubeboot.kube.objects import cluster
from kubeboot.operations.etcd import member as etcd_member
from kubeboot.operations.setup import check_machine, init, join, local_revival
from kubeboot.preflight.model import ClusterToJoin
from tests.fakes import tls
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.source import FakeSource
from tests.fakes.world import World

SCALE = 0.02
TOKEN = Secret("abcdef.0123456789abcdef")


def read(text: str, wanted: Purpose = layers.CREATE) -> loader.LoadedConfig:
    """Load a configuration as a command loads it from a file. Omitted settings stay unset."""
    whole = f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n{text}"
    return loader.load(loader.Sources(files=["-"], stdin=io.BytesIO(whole.encode())), wanted)


def type_init(
    world: World,
    text: str = "",
    told: list[Event] | None = None,
    etcd: FakeEtcd | None = None,
    checked: bool = False,
    **more: Any,
) -> InitResult:
    """Run `kubeboot init --config FILE` with `text` in the file. With `checked`, preflight runs too."""
    members = etcd or FakeEtcd(member(1))
    with _here(world, checked), mock.patch.object(etcd_local, "connect", lambda *given: members):
        loaded = read(text)
        options = InitOptions(loaded.spec, TOKEN, default_conflicts=loaded.default_conflicts, **more)
        return init.init(options, (told if told is not None else []).append)


def type_join(
    world: World,
    text: str = "",
    role: Role = "worker",
    authority: bytes | None = None,
    checked: bool = False,
    **more: Any,
) -> JoinResult:
    """Run `kubeboot join` against the cluster that `world.api` serves."""
    who = authority or (world.signer.certificate if world.signer else _authority(world))
    with _here(world, checked), mock.patch.object(discovery, "discover", lambda search: (world.api, who)):
        options = JoinOptions("192.0.2.1", 8443, TOKEN, (), read(text, layers.JOIN).spec, role, **more)
        return join.join(options, lambda event: None)


def type_etcd(
    world: World, text: str = "", invited: EtcdInvitation | None = None, checked: bool = False, **more: Any
) -> EtcdMachineResult:
    """Run `kubeboot etcd init`, or `kubeboot etcd join` if an invitation is given."""
    members = FakeEtcd(member(1))
    with _here(world, checked), mock.patch.object(dedicated, "connect", lambda *given: members):
        options = EtcdMachineOptions(read(text, layers.ETCD_MACHINE).spec, invited, **more)
        return etcd_member.set_up_member(options, lambda event: None)


def _authority(world: World) -> bytes:
    file = world.host.files.get("/etc/kubernetes/pki/ca.crt")
    return file.data if file else tls.authority().certificate


@contextlib.contextmanager
def _here(world: World, checked: bool = False) -> Iterator[None]:
    """Patch the commands to act on this in-memory machine and its cluster."""

    def view() -> World:
        return world.host  # type: ignore[return-value]

    def host(name: str) -> World:
        world.host._name = name
        return world.host  # type: ignore[return-value]

    with timeouts.scaled_by(SCALE), contextlib.ExitStack() as stack:
        stack.enter_context(mock.patch.object(endpoint_check, "check", return_value=""))
        escape = AssertionError("a module that is not patched here would change the real machine")
        stack.enter_context(mock.patch.object(LocalHost, "__init__", side_effect=escape))
        for module in (init, join, etcd_member, local_revival, open_firewalls):
            stack.enter_context(mock.patch.object(module, "LocalView", view))
            stack.enter_context(mock.patch.object(module, "LocalHost", host))
        for where, name, stand_in in (
            (check_machine, "LocalView", view),
            (preflight, "LocalHost", host),
            (cluster_access, "lazy_api", lambda *given, **more: world.api),
            (own_cluster, "connect_api", lambda *given: world.api),
            (artifact_source, "select", lambda *given, **more: FakeSource()),
            (preflight, "load_join_context", lambda api, cluster: ClusterToJoin()),
            (preflight, "run_checks", preflight.run_checks if checked else lambda scene, ignored: ()),
            (cluster, "with_unavailable", lambda cluster, peers: cluster),
        ):
            stack.enter_context(mock.patch.object(where, name, stand_in))
        yield
