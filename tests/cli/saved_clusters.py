"""Clusters that `up` has created from addresses, with the files that it saved and a backup."""

from __future__ import annotations

from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.copies import built_once

SINGLE = "up --control-plane cp-1"
WITH_WORKER = f"{SINGLE} --worker w-1"


@built_once
def created(line: str = SINGLE) -> DataCentre:
    centre = DataCentre()
    centre.run(line).require_success()
    centre.run(f"backup create backup {PASSPHRASE}").require_success()
    return centre


@built_once
def removed(line: str = SINGLE) -> DataCentre:
    """Return the machines as a complete `down` has left them."""
    centre = created(line)
    centre.run("down --yes --config cluster.yaml").require_success()
    return centre
