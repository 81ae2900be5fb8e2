"""For one configuration, `init`, `join` and `up` write the same state, and every setting can be reverted."""

from __future__ import annotations

import dataclasses
import functools
import os
import random
from collections.abc import Callable
from typing import Any

import pytest

from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.control_plane import static_pod
from kubeboot.components.etcd import stacked_etcd
from kubeboot.engine.events import Notice
from kubeboot.host.model import Listener
from kubeboot.pki import inspect, pem
from kubeboot.preflight import network, other_clusters
from kubeboot.steps.restarts import API_SERVER
from tests.fakes import tls
from tests.fakes.pictures import differing, essence
from tests.fakes.settings import VALUES, document, draw
from tests.fakes.site import Site
from tests.fakes.site_roles import DedicatedMachines, TwoControlPlanes
from tests.fakes.typed_worlds import Said
from tests.fakes.world import State
from tests.variants import long

pytestmark = pytest.mark.sim

SEED = int(os.environ.get("KUBEBOOT_SEED", "2"))
FLEET_ONLY = {("@cluster", "fleet/secret-kubeboot-fleet"), ("w-1", "node/address")}
"""The stored inventory, and a label that the approver sets on real machines."""
WORKER_NODE = {"node.labels", "node.taints"}
"""A join token may not change these on a Node that exists."""
STAYS = {"networking.blockMetadata"}
"""Only `false` lifts the block, because the user data's secrets may have no copy on the machine."""
NEVER_EMPTY = {"node.taints", "networking.metadataAddresses"}
"""An empty list is not their default."""
Apply = Callable[[Site, Said], None]


def by_up(site: Site, said: Said) -> None:
    assert site.up(said).failed == ()


def by_init_and_join(site: Site, said: Said) -> None:
    site.init_and_join(said)


def planned_by_the_other(site: Site, apply: Apply, said: Said) -> dict[tuple[str, str], str]:
    if apply is by_up:
        site.init_and_join(said, dry_run=True)
    else:
        assert site.plan(said).failed == ()
    return {step: what for step, what in site.differences().items() if step not in FLEET_ONLY}


@functools.cache
def _plain() -> tuple[State, State]:
    site = Site()
    by_up(site, {})
    return site.save()


def picture(site: Site) -> dict[str, Any]:
    """Return the state that removing a setting must restore.

    Images are excluded because they remain, as do directories with snapshots or logs.
    """
    tables: dict[str, Any] = {}
    for name, world in site.worlds.items():
        found = essence(world)
        tables["objects"] = dict(found.pop("objects"))
        tables |= {
            f"{name} {table}": rows for table, rows in found.items() if table not in ("dirs", "images")
        }
    certificates = {
        f"{name} {path}": file.data
        for name, world in site.worlds.items()
        for path, file in world.host.files.items()
        if path.endswith(".crt")
    }
    endpoints = {"k8s.example.org", "192.0.2.100"}  # clients may still use a former endpoint
    tables["names"] = {
        path: inspect.alternative_names(pem.certificates(data)[0]) - endpoints
        for path, data in certificates.items()
    }
    return tables


def seeds() -> list[Any]:
    return [SEED, *(pytest.param(SEED + number, marks=pytest.mark.chaos) for number in range(1, 13))]


@pytest.mark.parametrize("seed", seeds())
@pytest.mark.parametrize("order", [(by_up, by_init_and_join), (by_init_and_join, by_up)], ids=["up", "init"])
def test_after_one_command_the_other_has_nothing_to_change(order: tuple[Apply, Apply], seed: int) -> None:
    """One command creates the cluster and the other changes it. Every second plan has no configuration."""
    site, halves = Site(), draw(seed)
    for number, (apply, names) in enumerate(zip(order, halves, strict=True)):
        impossible = WORKER_NODE if number and apply is by_init_and_join else set()
        said = document({name: VALUES[name] for name in names if name not in impossible})
        apply(site, said)
        assert planned_by_the_other(site, apply, said if (seed + number) % 2 else {}) == {}


@pytest.mark.slow
@pytest.mark.parametrize("seed", seeds())
@pytest.mark.parametrize("apply", [by_up, by_init_and_join])
def test_every_setting_can_be_reverted(apply: Apply, seed: int) -> None:
    site, chance = Site(_plain()), random.Random(seed)  # noqa: S311 - test data
    first, second = (set(half) - STAYS for half in draw(seed))
    names = sorted(first | WORKER_NODE if apply is by_up else second - WORKER_NODE)
    before = picture(site)
    apply(site, document({name: VALUES[name] for name in names}))
    lists = {name for name in names if isinstance(VALUES[name], list)} - NEVER_EMPTY
    undone = document({name: chance.choice(([], None)) if name in lists else None for name in names})
    apply(site, undone)
    assert differing(before, picture(site)) == {}
    assert planned_by_the_other(site, apply, undone) == {}


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.parametrize("seed", seeds())
@pytest.mark.parametrize("layout", [TwoControlPlanes, DedicatedMachines])
def test_the_commands_agree_for_the_other_roles_too(layout: type[Site], seed: int) -> None:
    site = layout()
    by_up(site, {})
    before = picture(site)
    names = {*draw(seed)[0], "etcd.serverCertSANs", "registries", "containerd.httpsProxy", "single"} - STAYS
    if layout is DedicatedMachines:  # only the inventory knows the default endpoint of load balancers
        names -= {"controlPlaneEndpoint", "loadBalancer.virtualIP"}
    by_up(site, document({name: VALUES[name] for name in sorted(names)}))
    assert planned_by_the_other(site, by_up, {}) == {}
    take_back = by_up if seed % 2 else by_init_and_join
    take_back(site, document(dict.fromkeys(sorted(names))))
    assert differing(before, picture(site)) == {}


@pytest.mark.slow
@pytest.mark.parametrize("half", [0, long(1)])
def test_the_first_run_plans_the_same_for_dedicated_machines_as_later_runs(half: int) -> None:
    site = DedicatedMachines()
    said = document({name: VALUES[name] for name in sorted(draw(SEED)[half])})
    by_up(site, said)
    assert site.plan(said).failed == ()
    assert site.differences() == {}


def test_a_user_file_at_the_path_of_a_removed_setting_is_left_alone() -> None:
    site, path = Site(_plain()), "/etc/containerd/certs.d/images.example.org:5000/hosts.toml"
    site.init_and_join({"registries": VALUES["registries"]})
    site.init_and_join({"registries": []})
    assert site.worker.host.stat(path.removesuffix("/hosts.toml")) is None
    site.worker.host.write(path, b"# mine\n")
    assert planned_by_the_other(site, by_up, {}) == {}


def test_the_timeout_scale_applies_to_new_machines_and_restarts_no_running_one() -> None:
    new, running = Site(), Site(_plain())
    new.timeout_scale = running.timeout_scale = 3.0
    by_up(new, {})
    assert b"failureThreshold: 720" in new.first.host.files[API_SERVER].data
    assert planned_by_the_other(running, by_up, {}) == {}
    assert running.plan({}).clean


@pytest.mark.slow
@pytest.mark.parametrize(("values", "is_kept"), [(("7", "9"), True), (("9", "7"), False)])
def test_etcd_restarts_for_sorted_flags_only_if_another_value_wins(
    values: tuple[str, str], is_kept: bool
) -> None:
    """Earlier versions of `up` and `join` sorted all flags."""
    site, path = Site(_plain()), f"{MANIFEST_DIR}/etcd.yaml"
    site.init_and_join({"etcd": {"extraArgs": [{"name": "max-wals", "value": value} for value in values]}})
    host = site.first.host
    text = host.files[path].data.decode()
    flags = [line for line in text.splitlines(keepends=True) if line.startswith('    - "--')]
    digests = [str(host.sha256(f"{stacked_etcd.CERTIFICATES}/ca.crt"))]
    earlier = static_pod.with_new_inputs(text, text.replace("".join(flags), "".join(sorted(flags))), digests)
    assert earlier != text
    host.write(path, earlier.encode(), 0o600)
    for apply in (by_up, by_init_and_join):
        assert (("cp-1", "etcd/manifest") not in planned_by_the_other(site, apply, {})) is is_kept


def refusals(site: Site, said: Said, finding: str) -> dict[str, str]:
    """Return each machine's state after `up`. `up` and `plan` must report the finding and change nothing."""
    before = picture(site)
    for command in (site.plan, site.up):
        result = command(said)
        assert any(isinstance(event, Notice) and finding in event.message for event in site.events)
        assert "KB_PREFLIGHT" in {host.reason for host in result.hosts}
    assert differing(before, picture(site)) == {}
    return {host.host: host.state for host in result.hosts}


def test_a_reset_machine_that_still_has_its_node_must_pass_preflight(monkeypatch: pytest.MonkeyPatch) -> None:
    first, worker = _plain()
    site = Site((first, dataclasses.replace(Site().worker.save(), objects=worker.objects, unavailable=None)))
    site.checks = (network.ports,)
    occupant = Listener(protocol="tcp", address="::", port=10250, pid=812, process="python3")
    monkeypatch.setattr(site.worker.host, "listeners", lambda: (occupant,))
    assert refusals(site, {}, "Port-10250") == {"cp-1": "ok", "w-1": "failed"}
    assert site.up({}, ignore_preflight=frozenset({"Port-10250"})).failed == ()


def test_a_control_plane_that_fails_preflight_stops_the_rollout() -> None:
    site = Site(_plain())
    site.checks = (other_clusters.manifests,)
    site.first.host.write(f"{API_SERVER}.bak", site.first.host.files[API_SERVER].data)
    states = refusals(site, {"kubelet": {"maxPods": 60}}, "kube-apiserver.yaml.bak")
    assert states == {"cp-1": "failed", "w-1": "skipped"}


def test_up_refuses_a_machine_that_has_joined_another_cluster_since() -> None:
    site = Site(_plain())
    site.worker.host.write("/etc/kubernetes/pki/ca.crt", tls.authority().certificate)
    assert [(host.host, host.reason) for host in site.up({}).failed] == [("w-1", "KB_OTHER_CLUSTER")]
