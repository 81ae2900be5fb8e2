"""The routing rules of a machine on which the unit that blocks the metadata service is active."""

from __future__ import annotations

import re
from collections.abc import Mapping

from kubeboot.components.network.metadata_block import PRIORITY, SCRIPT, UNIT
from kubeboot.host.model import UNREACHABLE, RoutingRule
from tests.fakes.entries import File
from tests.fakes.systemd import FakeSystemd


def read(systemd: FakeSystemd, files: Mapping[str, File]) -> tuple[RoutingRule, ...]:
    """Return a rule for each address in the script."""
    unit, script = systemd.units.get(UNIT), files.get(SCRIPT)
    match = re.search(r'addresses="(.*)"', script.data.decode(errors="replace")) if script else None
    addresses = match[1].split() if match and unit and unit.active == "active" else []
    return tuple(
        RoutingRule(6 if ":" in each else 4, PRIORITY, UNREACHABLE, f"to {each}") for each in addresses
    )
