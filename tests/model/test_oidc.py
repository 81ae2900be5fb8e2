"""Every API server keeps the cluster's OIDC issuers through commands that do not specify them again."""

from __future__ import annotations

import pytest

from kubeboot.config.derived import AUTHENTICATION_CONFIG
from kubeboot.steps.restarts import API_SERVER
from tests.config.test_oidc import ISSUER, URL
from tests.fakes.datacentre.centre import Result
from tests.model import lifecycle
from tests.model.commands import CONTROL_PLANE
from tests.model.script import Script

pytestmark = [pytest.mark.sim, pytest.mark.slow]


def change(script: Script, command: str, **settings: object) -> Result:
    return script.fleet(command, settings=settings)


def trusting(script: Script) -> list[str]:
    """Return the control planes whose API server is configured with the issuer."""
    return [
        name
        for name in script.cluster.having(CONTROL_PLANE)
        if URL.encode() in script.centre[name].content(AUTHENTICATION_CONFIG)
        and b"--authentication-config=" in script.centre[name].content(API_SERVER)
    ]


def test_issuers_survive_a_restore_an_upgrade_and_a_join_until_they_are_removed() -> None:
    stages = lifecycle.stages()
    assert "OIDCIssuer" in stages.issuer_added.text
    assert trusting(stages.restored) == ["a-cp-1"]
    assert trusting(stages.upgraded) == ["a-cp-1"]
    assert trusting(stages.extended) == ["a-cp-1", "new-cp"]
    script = stages.extended.fork()
    change(script, "up", oidc=None).require_success()
    assert trusting(script) == []


@pytest.mark.long
def test_stored_flags_are_replaced_by_the_field_in_one_run() -> None:
    script = Script("small")
    flags = [{"name": "oidc-issuer-url", "value": URL}, {"name": "oidc-client-id", "value": "kubernetes"}]
    assert "OIDCFlags" in change(script, "up", apiServer={"extraArgs": flags}).require_success().text
    refused = change(script, "up", oidc=[ISSUER])
    assert refused.code == 4 and "cannot be used together with `oidc`" in refused.text
    change(script, "up", oidc=[ISSUER], apiServer={"extraArgs": []}).require_success()
    assert trusting(script) == ["a-cp-1"]


@pytest.mark.long
def test_an_adoption_adds_issuers_and_its_rollback_removes_them() -> None:
    script = Script("kubeadm")
    change(script, "adopt", oidc=[ISSUER]).require_success()
    assert trusting(script) == ["a-cp-1"]
    script.centre.run(f"adopt --undo {script.config()}").require_success()
    assert AUTHENTICATION_CONFIG not in script.centre["a-cp-1"].files
