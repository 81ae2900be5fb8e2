"""A cluster that complete files have changed equals one that is created from the last of them."""

from __future__ import annotations

import functools
import json
import os
import random
import re
from collections.abc import Iterable, Mapping
from typing import Any

import pytest

from kubeboot.components.network import firewall
from tests.components.network.test_firewall import opener
from tests.fakes import settings
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.datacentre.clusters import SMALL, Cluster, Report
from tests.fakes.distributions import change_facts
from tests.fakes.settings import DESTINATIONS, RECIPIENTS, VALUES
from tests.migrations import states
from tests.migrations.states import Tolerated
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SEED = int(os.environ.get("KUBEBOOT_SEED", "1"))
Values = Mapping[str, Any]

STAYS = {"artifacts.versions", "networking.blockMetadata", "dns.wildcardDomains"}
"""The versions, and the protections that only an explicit value lifts."""
KEYS = {name for name in VALUES if name.startswith("certificates.") and name.endswith("lgorithm")}
OTHER_VALUES: Values = {
    "profile": "kubeadm",
    "kubelet": {"maxPods": 70, "systemReserved": {"memory": "1Gi"}},
    "etcd.snapshots.s3": {**VALUES["etcd.snapshots.s3"], "folder": "own"},
    "loadBalancer.virtualIP": {**VALUES["loadBalancer.virtualIP"], "routerId": 7},
    "audit.policy": {**VALUES["audit.policy"], "omitStages": ["RequestReceived"]},
    "addons": {"metrics-server": {}, "local-path": {"path": "/srv/volumes"}},
    "node.labels": {"rack": "b"},
}
"""Values that have more or fewer parts than the usual ones."""
OF_HOSTS: Values = {
    "hosts.labels": {"rack": "c", "gpu": "yes"},
    "hosts.taints": [{"key": "gpu", "effect": "PreferNoSchedule"}],
}
LEFT = (
    Tolerated(r"\S+ image .*", "extra"),
    Tolerated(r"\S+ dir (/var/lib/(etcd-)?snapshots|/etc/containerd/certs\.d)", "extra"),
    Tolerated(r"\S+ file .*(etcd-(defrag|snapshot)(\.\w+)?|scheduled-snapshots|policy-gate)", "extra"),
    Tolerated(rf"\S+ file {firewall.STATE}", "extra"),  # The real unit removes it when it stops.
)
"""What docs/changing.md says that a removal leaves."""
_ENDPOINT = re.compile(r", <\w+\(value=('k8s\.example\.org'|192\.0\.2\.100)\)>")


def empty() -> Cluster:
    centre = DataCentre()
    centre.names["k8s.example.org"] = centre["cp-1"].address
    for name in SMALL.split():
        for path, data in settings.FILES.items():
            centre[name].write(path, data, 0o600)
        change_facts(centre[name], commands=centre[name].known_facts.commands | {"age"})
        centre[name].on_start[firewall.UNIT] = opener
    return Cluster(centre, SMALL)


def run(cluster: Cluster, line: str, values: Values, **options: Any) -> Report:
    own = {name.removeprefix("hosts."): values[name] for name in OF_HOSTS.keys() & values}
    hosts = [
        {"name": name, "role": role, "address": cluster[name].address, **own}
        for name, role in (("cp-1", "control-plane"), ("w-1", "worker"))
    ]
    fields = settings.document({name: value for name, value in values.items() if name not in OF_HOSTS})
    config = cluster.centre.config({}, complete=True, hosts=hosts, **fields)
    return cluster.run_on("workstation", f"{line} --config {config}", **options)


def applied(*files: Values) -> Cluster:
    cluster = empty()
    for values in files:
        run(cluster, "up", values).require_success()
        cluster.centre.run_timers()
    return cluster


@functools.cache
def _state_of_new(values: str) -> states.State:
    return _without_endpoints(applied(json.loads(values)))


def _without_endpoints(cluster: Cluster) -> states.State:
    """Clients may still use a former endpoint, so certificates keep its name."""
    return {part: _ENDPOINT.sub("", _in_order(part, text)) for part, text in states.read(cluster).items()}


def _in_order(part: str, text: str) -> str:
    """The stored settings have the keys of a component's document in the order in which they were added."""
    return "\n".join(sorted(text.splitlines())) if "kubeboot-config" in part else text


def require_equal(*files: Values) -> None:
    changed = applied(*files)
    found = states.differences(_without_endpoints(changed), _state_of_new(json.dumps(files[-1])))
    left = states.unexplained(found, LEFT)
    assert not left, "\n".join(f"{part}\n{lines}" for part, lines in left.items())
    run(changed, "plan", files[-1]).require_success()


def choose(names: Iterable[str], chance: random.Random) -> Values:
    choices = (VALUES, VALUES | OTHER_VALUES)
    values = {name: chance.choice(choices)[name] for name in sorted({*names} - STAYS - KEYS)}
    if values.get("profile") == "kubeadm":  # It has no policy of its own for `audit.log`.
        values.setdefault("audit.policy", VALUES["audit.policy"])
    return values | {name: value for name, value in OF_HOSTS.items() if chance.random() < 0.5}


@pytest.mark.parametrize("seed", [SEED, *map(long, range(SEED + 1, SEED + 12))])
def test_only_the_last_file_counts(seed: int) -> None:
    """The first two files have all settings between them."""
    chance = random.Random(seed)  # noqa: S311 - test data
    require_equal(*(choose(names, chance) for names in (*settings.draw(seed), settings.draw(-seed - 1)[0])))


@pytest.mark.parametrize("name", [*map(long, sorted({*VALUES, *OF_HOSTS} - STAYS - KEYS))])
def test_deleting_a_line_undoes_it(name: str) -> None:
    needed = {RECIPIENTS: VALUES[RECIPIENTS]} if name in DESTINATIONS else {}
    require_equal({name: {**VALUES, **OF_HOSTS}[name], **needed}, needed)
