"""Python's spelling of a value never reaches a cluster, and `null` removes a label."""

from __future__ import annotations

import functools
import itertools
import json
import re
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.inventory import ansible, kubespray
from kubeboot.inventory.model import Machine
from tests.every import every
from tests.fakes.site import Site
from tests.inventory.test_kubespray import PODS, inventory_with

SCALARS = (None, True, False, "a", 7)
COLLECTIONS = [each for value in SCALARS for each in ([value], {"k": value}, [[value]], {"k": [value]})]
STRUCTURED = ("node_labels", "node_taints", "supplementary_addresses_in_ssl_keys")


@pytest.mark.slow
def test_any_value_of_any_variable_is_refused_or_spelled_as_in_yaml() -> None:
    names = {*kubespray.OF_CLUSTER, *kubespray.OF_MACHINE, *STRUCTURED, "ip", "kube_override_hostname"}
    as_text = [*map(str, COLLECTIONS[::4]), str({"k": None, "l": True})]
    cases: list[tuple[str, Any]] = [
        *itertools.product(sorted(names), (*SCALARS, *COLLECTIONS)),
        *itertools.product(STRUCTURED, as_text),
    ]
    accepted = 0
    for name, value in cases:
        try:
            found = inventory_with(None, **{**PODS, "ipv6_stack": True, name: value})
        except errors.ConfigInvalid:
            continue
        accepted += 1
        nodes = [
            (m.node.model_dump(), m.node_name, m.address, m.kubespray_cri_socket) for m in found.machines
        ]
        sent = json.dumps([nodes, [each.value for each in found.kubespray]])
        assert not re.search(r"None|True|False|'|\"v?\[", sent), (name, value)
    assert accepted > len(cases) / 2


@every("labels", [{"a": None, "b": True}, "{a: null, b: true}", "{'a': None, 'b': True}"])
def test_null_is_recognized_in_every_notation(labels: object) -> None:
    machine = ansible.parse_machine("m", {"worker"}, {"node_labels": labels}, Path())
    assert (machine.node.labels, machine.removed_labels) == ({"b": "true"}, ("a",))


@pytest.mark.sim
def test_null_removes_the_label_that_an_earlier_run_has_set(monkeypatch: pytest.MonkeyPatch) -> None:
    site = Site()
    for value in ("None", None):
        entry = inventory_with(node_labels={"tier": value}).machines[0]
        fields: Any = {"node": entry.node, "removed_labels": entry.removed_labels}
        monkeypatch.setattr("tests.fakes.site.Machine", functools.partial(Machine, **fields))
        assert site.up({}).failed == ()
        assert [node["metadata"]["labels"].get("tier") for node in site.api.list("v1", "Node")] == [value] * 2
