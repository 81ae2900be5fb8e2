"""When a machine gives up its own downloads, and what a local join does with the stored delivery."""

from __future__ import annotations

import time
from unittest import mock

import pytest

from kubeboot.artifacts.source import Places, RemoteFile
from kubeboot.config.existing_cluster import from_data
from kubeboot.engine.events import Event, Notice
from kubeboot.fleet.runs.machine_downloads import MachineDownloads
from kubeboot.fleet.runs.transfers import Transfers
from kubeboot.host.api import CommandFailed
from kubeboot.host.downloads import Cause, Failure, Members, Request
from kubeboot.kube.objects.configmaps import cluster_document
from kubeboot.plans import settings


def machine(delivery: str, events: list[Event]) -> MachineDownloads:
    spec = from_data({"artifacts": {"delivery": delivery}})
    return MachineDownloads(spec, Transfers("cp-1", events.append, time.monotonic))


def at(*sites: str) -> Places:
    return Places((RemoteFile(tuple(f"https://{site}.example/file" for site in sites), "0" * 64),))


def test_silent_mirrors_count_as_silent_sites() -> None:
    events: list[Event] = []
    downloads = machine("auto", events)
    download = mock.Mock(side_effect=lambda request, _: Failure("silent", "dropped", request.files[0].url))
    assert downloads.obtain("runc", lambda: at("a", "b"), download) == ()
    assert downloads.obtain("kubelet", lambda: at("c", "d"), download) == ()
    assert (download.call_count, len(events)) == (2, 1)


@pytest.mark.parametrize("delivery", ["auto", "fetch"])
@pytest.mark.parametrize("cause", ["request", "silent"])
def test_a_registry_that_blocks_the_machine_is_not_asked_for_every_layer(delivery: str, cause: Cause) -> None:
    def answer(request: Request, _: object) -> Failure | Members:
        blocked = [file.url for file in request.files if "registry" in file.url]
        return Failure(cause, "error: 403", blocked[0]) if blocked else {}

    urls = [(f"https://registry.example/{n}", f"https://storage.example/{n}") for n in range(9)]
    layers = Places(tuple(RemoteFile(each, str(n) * 64) for n, each in enumerate(urls)))
    download = mock.Mock(side_effect=answer)
    assert len(machine(delivery, []).obtain("etcd", lambda: layers, download)) == 9
    assert download.call_count <= 3


def test_a_failed_script_is_an_error_only_with_fetch() -> None:
    events: list[Event] = []
    download = mock.Mock(side_effect=CommandFailed("exited with status 127", output="flock: not found"))
    assert machine("auto", events).inspect("crictl", at("a"), download) == {}
    (line,) = events
    assert isinstance(line, Notice) and line.message.endswith("flock: not found")
    with pytest.raises(CommandFailed, match="127"):
        machine("fetch", events).obtain("crictl", lambda: at("a"), download)


@pytest.mark.parametrize("requested", ["auto", "push", "fetch"])
@pytest.mark.parametrize("stored", ["auto", "push"])
def test_a_local_join_records_the_delivery_of_the_cluster(stored: str, requested: str) -> None:
    cluster, own = (from_data({"artifacts": {"delivery": each}}) for each in (stored, requested))
    request = settings.Request(own, changes_cluster=False)
    spec = settings.resolve_cluster(request, settings.ExistingCluster(cluster))
    assert cluster_document(spec, "a:1")["artifacts"].get("delivery", "push") == stored
