"""A cluster with an OIDC issuer is restored, upgraded and extended, with the checks of the model."""

from __future__ import annotations

import functools
from typing import NamedTuple

from tests.config.test_oidc import ISSUER
from tests.fakes.datacentre.centre import PASSPHRASE, Result
from tests.model.commands import CONTROL_PLANE, WORKER
from tests.model.script import Script


class Stages(NamedTuple):
    """The scripts are shared, so fork one before it runs a command."""

    issuer_added: Result
    restored: Script
    upgraded: Script
    extended: Script
    """It has got an addon, and the machines `new-cp` and `new-w`."""


@functools.cache
def stages() -> Stages:
    script = Script("small")
    issuer_added = script.fleet("up", settings={"oidc": [ISSUER]}).require_success()
    script.fleet(f"backup create own.backup {PASSPHRASE}").require_success()
    machines, install = script.cluster.members, script.estate.install
    install("a-cp-1")
    script.fleet(f"restore own.backup {PASSPHRASE}", machines).require_success()
    restored = script.fork()
    script.fleet("upgrade apply 1.37").require_success()
    upgraded = script.fork()
    machines = machines | {install("new-cp"): CONTROL_PLANE, install("new-w"): WORKER}
    script.fleet("up", machines, settings={"addons": {"metrics-server": {}}}).require_success()
    return Stages(issuer_added, restored, upgraded, script)
