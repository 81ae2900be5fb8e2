"""One random sequence. All its choices come from its seed."""

from __future__ import annotations

import dataclasses
import json
import random

from kubeboot.base.paths import POOL_RECORD
from tests.fakes.api import merge
from tests.model import sites
from tests.model.commands import WORKER, Command, Source, Way
from tests.model.estate import Estate
from tests.model.operator import Operator, Rule
from tests.model.rules import clusters, maintenance, members, pipeline, recovery, settings
from tests.model.truth import Cluster

THEMES = [
    [each for each in vars(module).values() if isinstance(each, Rule)]
    for module in (settings, members, clusters, maintenance, recovery, pipeline)
]
RULES = [rule for theme in THEMES for rule in theme]
REPEAT = "pytest --chaos -m chaos -s tests/model/test_sequences.py"
_MAX_RULES = 4
_INTRUDERS = 0.25
"""The share of the sequences at whose end a worker claims to be a control plane."""
_CILIUM = 0.3
"""The share of the sequences with Cilium, among those whose topology allows it."""
_BUDGETS = (150, 150, 300, 800)
"""No rule begins after this many changes. Unlike seconds, they are the same in every run."""


def site_of(seed: int) -> tuple[str, str]:
    """Return the topologies of the two clusters. Only etcd machines need a neighbour that has one too."""
    dice = random.Random(f"site {seed}")  # noqa: S311
    topology = dice.choice([name for name, each in sites.TOPOLOGIES.items() for _ in range(each.weight)])
    if random.Random(f"pod network {seed}").random() < _CILIUM:  # noqa: S311
        topology = sites.WITH_CILIUM.get(topology, topology)
    return topology, dice.choice(list(sites.NEIGHBOURS)) if "dedicated" in topology else "small"


def run(seed: int) -> Operator:
    """Run a sequence. An exception has its commands as notes."""
    topology, neighbour = site_of(seed)
    op = Operator(Estate.of(topology, neighbour), random.Random(seed), RULES)  # noqa: S311
    op.fault_dice = random.Random(f"faults {seed}")  # noqa: S311
    op.log.append(f"a: {topology}; b: {neighbour}")
    try:
        _operate(op)
        if random.Random(f"intruder {seed}").random() < _INTRUDERS:  # noqa: S311
            label_a_worker(op, op.estate.clusters[0])
        assert op.counts, "the sequence ran no command"
    except Exception as error:
        error.__notes__ = [*op.log, f"to repeat it: KUBEBOOT_SEED={seed} KUBEBOOT_SEQUENCES=1 {REPEAT}"]
        raise
    return op


def label_a_worker(op: Operator, cluster: Cluster) -> None:
    """Give a worker's Node the control plane's label and pool, and run `up`, if possible with --from."""
    if not (cluster.is_managed and op.estate.is_calm(cluster) and cluster.having(WORKER)):
        return
    name, label = op.pick(cluster.having(WORKER)), "node-role.kubernetes.io/control-plane"
    op.log.append(f"{name} gets the control plane's label")
    store = op.centre.cluster_of(name)
    store.put("nodes", merge(store.get("nodes", name), {"metadata": {"labels": {label: ""}}}))
    claim = {"isListed": True, "entry": {"pools": ["control-plane"]}, "claimed": [], "files": [], "pools": {}}
    op.centre[name].write(POOL_RECORD, json.dumps(claim).encode(), 0o600)
    way = Way.FROM if Way.FROM in op.ways("up", cluster, cluster.members) else Way.FILE
    op.execute(dataclasses.replace(Command.up(cluster), sources=(Source(way, cluster, cluster.members),)))
    assert label not in store.get("nodes", name)["metadata"]["labels"]
    assert "node-role.kubernetes.io/server" not in store.get("nodes", name)["metadata"]["labels"]


def _operate(op: Operator) -> None:
    estate = op.estate
    if op.chance(0.2):
        op.log.append("the clusters have no IDs")
        estate.forget_identities()
    themes, cluster = op.dice.sample(THEMES, 2), estate.clusters[0]
    budget = op.pick(_BUDGETS)
    for number in range(_MAX_RULES):
        calm = list(filter(estate.is_calm, estate.clusters))
        if not calm or op.changes >= budget:
            break
        # Faults appear where commands meet, so most rules go to the same cluster.
        cluster = cluster if cluster in calm and (number == 0 or op.chance(0.85)) else op.pick(calm)
        op.apply(themes[number % 2] if cluster.is_managed else RULES, cluster)
        for each in estate.clusters:
            op.finish(each)
    for each in estate.clusters:
        if each.history and each.is_managed and estate.is_calm(each) and not each.is_converged:
            op.execute(Command.up(each))
