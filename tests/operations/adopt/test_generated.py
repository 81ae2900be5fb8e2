"""Every edit of a cluster is kept, listed as intended, or refused; and `--undo` restores everything."""

from __future__ import annotations

import os
import random

import pytest

from tests.fakes.kubeadm_site import KubeadmSite
from tests.operations.adopt import edits

pytestmark = pytest.mark.sim

FIRST_SEED = int(os.environ.get("KUBEBOOT_SEED", "1"))


def edit_cluster(seed: int, count: int) -> tuple[KubeadmSite, list[edits.Edit]]:
    site, draw = KubeadmSite(), random.Random(seed)  # noqa: S311
    made = [draw.choice(edits.KINDS)(site, draw) for _ in range(count)]
    site.restart_kubelets()
    return site, made


def try_edits(seed: int, count: int) -> None:
    """Check random edits. Preflight errors are ignored so that the outcome of all other edits is seen."""
    site, made = edit_cluster(seed, count)
    before, effects = site.state(), [edit.read() for edit in made]

    plan = site.preview()
    assert site.state() == before
    refused = [f"{each.host} {each.message}" for each in plan.findings if each.level == "error"]
    # Of these edits, only sysctls may change on purpose; other rows must not hide the loss of a user's value.
    intended = [f"{each.machines} {each.field}" for each in plan.changes if each.subject == "sysctls"]
    site.adopt(ignore_preflight=frozenset({"all"}))
    for edit, effect in zip(made, effects, strict=True):
        is_named = any(all(word in line for word in edit.words) for line in (*refused, *intended))
        assert is_named or edit.read() == effect, f"{edit.words} was lost silently"
    site.plan({}, ignore_preflight=frozenset({"all"}))
    assert site.differences() == {}, "the next `up` keeps it too"

    site.undo()
    after = site.state()
    assert {
        key: (before.get(key), after.get(key))
        for key in {*before, *after}
        if before.get(key) != after.get(key)
    } == {}


@pytest.mark.slow
def test_many_edits_at_once() -> None:
    try_edits(FIRST_SEED, 60)


@pytest.mark.chaos
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + 200))
def test_many_clusters(seed: int) -> None:
    try_edits(seed, (3, 10, 25, 60)[seed % 4])


@pytest.mark.chaos
@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + 50))
def test_the_printed_configuration_is_unchanged_when_used_as_input(seed: int) -> None:
    site, _ = edit_cluster(seed, 40)
    first = site.preview()
    second = site.preview(
        {name: value for name, value in first.configuration.items() if name not in ("apiVersion", "kind")}
    )
    assert second.configuration == first.configuration
    assert [each for each in second.findings if each.level == "error" and each not in first.findings] == []
