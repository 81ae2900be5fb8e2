"""Kinds of the Gateway API that another implementation has installed."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.optional_addons import apply
from kubeboot.components.optional_addons.gateway_kinds import GROUP
from kubeboot.components.optional_addons.ownership import CRD
from kubeboot.engine.step import CLUSTER, Blocked, Ok, View
from kubeboot.engine.values import Values
from kubeboot.steps.objects import ensure_object
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost


def definition(version: str) -> dict[str, Any]:
    metadata = {"name": f"httproutes.{GROUP}", "annotations": {f"{GROUP}/bundle-version": version}}
    return {"apiVersion": CRD[0], "kind": CRD[1], "metadata": metadata}


@pytest.mark.parametrize(
    ("version", "is_used"), [("v1.3.0", True), ("v1.10.0-rc.1", True), ("v1.1.0", False), ("", False)]
)
def test_existing_crds_are_used_unchanged_if_they_are_new_enough(version: str, is_used: bool) -> None:
    view, own = View(FakeHost(), FakeApi(definition(version))), definition("v1.6.3")
    step = apply.RequireApplicable(id="addons/try", title="", on=CLUSTER, addon="gateway", objects=(own,))
    result = step.check(view, Values())
    assert result == Ok() if is_used else isinstance(result, Blocked) and "in place" in str(result.hint)
    assert ensure_object(own, "addons", (), apply.STEPS[CRD[1]]).check(view, Values()) == Ok()
