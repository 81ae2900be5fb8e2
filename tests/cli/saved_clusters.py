"""Clusters that `up` has created from addresses, with the files that it saved and a backup."""

from __future__ import annotations

import functools

from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre

SINGLE = "up --control-plane cp-1"
WITH_WORKER = f"{SINGLE} --worker w-1"


def created(line: str = SINGLE) -> DataCentre:
    return _created(line).fork()


def removed(line: str = SINGLE) -> DataCentre:
    """Return the machines as a complete `down` has left them."""
    return _removed(line).fork()


@functools.cache
def _created(line: str) -> DataCentre:
    centre = DataCentre()
    centre.run(line).require_success()
    centre.run(f"backup create backup {PASSPHRASE}").require_success()
    return centre


@functools.cache
def _removed(line: str) -> DataCentre:
    centre = created(line)
    centre.run("down --yes --config cluster.yaml").require_success()
    return centre
