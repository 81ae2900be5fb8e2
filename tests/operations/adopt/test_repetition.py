"""Three control planes are adopted, rolled back, and adopted again with repeated kills."""

from __future__ import annotations

import random
import re

import pytest

from kubeboot.base.paths import MANIFEST_DIR
from tests.fakes.datacentre import kubeadm
from tests.fakes.datacentre.centre import KILLED, DataCentre, roles

pytestmark = [pytest.mark.sim, pytest.mark.long, pytest.mark.slow]

MACHINES = roles("cp-1 cp-2 cp-3 w-1")


def read_manifests(centre: DataCentre) -> dict[tuple[str, str], bytes]:
    """Return all static pod manifests, without the digests of their certificates and keys."""
    return {
        (name, file): re.sub(rb"kubeboot.io/inputs.*", b"", centre[name].content(f"{MANIFEST_DIR}/{file}"))
        for name in MACHINES
        for file in centre[name].listdir(MANIFEST_DIR)
    }


def test_undo_restores_the_manifests_and_a_killed_adoption_gives_the_same_result() -> None:
    centre, draw = DataCentre(), random.Random(0)  # noqa: S311
    kubeadm.create(centre, MACHINES, "v1.36.8", "nginx")
    adopt, original = f"adopt --config {centre.config(MACHINES)}", read_manifests(centre)
    changes = len(centre.run(adopt).require_success().changes)
    adopted = read_manifests(centre)
    centre.run(f"{adopt} --undo").require_success()
    assert read_manifests(centre) == original != adopted
    for _ in range(8):
        killed = centre.run(adopt, kill_after=draw.randrange(changes // 12, changes // 8))
        assert killed.code == KILLED, killed.text
    centre.run(adopt).require_success()
    assert read_manifests(centre) == adopted
