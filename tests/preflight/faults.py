"""The host faults that preflight must detect: catalog number, finding, and setup on a fake machine.

docs/findings.md lists each finding with its level, and a test compares it with this table.
"""

from __future__ import annotations

from tests.preflight import faults_hardening as preflight_faults_hardening
from tests.preflight import faults_joining as preflight_faults_joining
from tests.preflight import faults_leftovers as preflight_faults_leftovers
from tests.preflight import faults_machine as preflight_faults_machine
from tests.preflight import faults_network as preflight_faults_network
from tests.preflight import faults_runtime

FAULTS = (
    *preflight_faults_machine.FAULTS,
    *preflight_faults_network.FAULTS,
    *preflight_faults_leftovers.FAULTS,
    *preflight_faults_joining.FAULTS,
    *preflight_faults_hardening.FAULTS,
    *faults_runtime.FAULTS,
)
