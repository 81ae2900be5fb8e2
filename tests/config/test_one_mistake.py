"""One invalid value causes one error, also if the defaults of other fields depend on it."""

from __future__ import annotations

import pytest

from kubeboot.config.problems import ConfigProblems, Problem
from kubeboot.config.validate import field_names, validate
from tests.config.support import load

FIELDS = [(section, name) for section in field_names(()) for name in field_names((section,))]


def test_a_value_of_the_wrong_type_is_reported_only_at_its_field() -> None:
    for section, name in FIELDS:
        _, problems = validate({section: {name: 0.5}}, {})
        assert [problem.path for problem in problems] == [(section, name)]


def refused(network: str) -> Problem:
    with pytest.raises(ConfigProblems) as caught:
        load(f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nnetworking: {{podNetwork: {network}}}\n")
    (problem,) = caught.value.problems
    return problem


@pytest.mark.parametrize("network", ["calico", "weave", "antrea", "canal"])
def test_another_pod_network_is_told_how_to_install_it(network: str) -> None:
    fix = str(refused(network).fix)
    assert "`none`" in fix and "docs/pod-network.md" in fix


def test_a_misspelt_pod_network_is_corrected() -> None:
    assert "flannel" in str(refused("flanel").fix)
