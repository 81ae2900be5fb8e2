"""The host faults that preflight is held to: catalog number, finding, how to seed it on a fake machine.

docs/preflight.md has each finding with its level and fix; a test compares.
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
