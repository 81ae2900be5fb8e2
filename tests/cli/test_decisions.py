"""A protection that needs the user's decision fails `up` last, and keeps no other work from being done."""

from __future__ import annotations

import pytest

from kubeboot.components.runtime import crictl
from kubeboot.engine.step import Check, Ok, Undecided, View
from kubeboot.engine.values import Values
from tests.fakes.datacentre.clusters import created

pytestmark = pytest.mark.sim


@pytest.fixture
def undecided(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the step for crictl's settings leave a decision on each machine that has the file /open."""
    original = crictl.EnsureCrictlConfig.check

    def check(step: crictl.EnsureCrictlConfig, view: View, values: Values) -> Check:
        result = original(step, view, values)
        is_open = isinstance(result, Ok) and view.host.stat("/open")
        return Undecided(message="the door is open", hint="close it") if is_open else result

    monkeypatch.setattr(crictl.EnsureCrictlConfig, "check", check)


@pytest.mark.usefixtures("undecided")
@pytest.mark.parametrize("has_work", [False, True])
def test_up_fails_after_its_other_work(has_work: bool) -> None:
    cluster = created("cp-1 w-1")
    for name in ("cp-1", "w-1"):
        cluster[name].write("/open", b"", 0o644)
        if has_work:
            cluster[name].remove(crictl.CONFIG)
    planned = cluster.run("plan")
    assert planned.code == 10
    assert has_work or "the door is open; close it" in planned.err
    result = cluster.run("up")
    assert result.code == 1
    assert result.err.count("on cp-1, w-1, the door is open\n    fix: close it\n") == 1
    assert "KB_DECISION" in result.err
    assert all(cluster[name].read(crictl.CONFIG) for name in ("cp-1", "w-1"))
    assert "the door is open" in cluster.run("doctor").text
    for name in ("cp-1", "w-1"):
        cluster[name].remove("/open")
    cluster.run("up").require_success()
