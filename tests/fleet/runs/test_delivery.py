"""A bundle that is sent once, and the values of `artifacts.delivery`."""

from __future__ import annotations

from pathlib import Path

import pytest

from kubeboot.artifacts import bundle_writer
from kubeboot.artifacts.bundle import Bundle
from kubeboot.config import loader
from kubeboot.config.loader import Sources
from kubeboot.config.problems import ConfigProblems
from kubeboot.engine import plan
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Drift
from kubeboot.fleet.runs.delivery import OnMachineBundle
from kubeboot.steps import artifacts, files
from tests.artifacts.bundle_contents import CONTENTS
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges


@pytest.fixture
def bundle(tmp_path: Path) -> Bundle:
    bundle_writer.write(tmp_path / "bundle.tar", CONTENTS)
    return Bundle(tmp_path / "bundle.tar")


def test_a_bundle_is_sent_once(bundle: Bundle) -> None:
    host = FakeHost("w-1")
    step = artifacts.EnsureBundle(id=artifacts.SEND_STEP, title="x", on="w-1", bundle=bundle)
    assert isinstance(converges(step, host), Drift)
    assert host.files[artifacts.bundle_path(bundle)].data == bundle.path.read_bytes()


def test_the_bundle_is_sent_before_the_steps_that_use_it_and_only_if_there_are_any(bundle: Bundle) -> None:
    near = OnMachineBundle(bundle, artifacts.bundle_path(bundle))
    kubelet = artifacts.EnsureBinary(
        id="kubelet/binary", title="x", on="w-1", binary=bundle.catalog().binary("kubelet"), source=near
    )
    other = files.EnsureDir(id="trees/x", title="x", on="w-1", path="/opt/x")
    made = artifacts.with_bundle_first(Plan("join", "x", (other, kubelet), {"w-1": "worker"}), "w-1", bundle)
    order = [step for _, step in plan.topological_order(plan.predecessors(made))]
    assert order == ["trees/x", artifacts.SEND_STEP, "kubelet/binary"]
    assert artifacts.with_bundle_first(Plan("x", "x", (other,), {}), "w-1", bundle).steps == (other,)


@pytest.mark.parametrize("said", ["{delivery: bundle}", "{delivery: fetch, bundle: /b}", "{delivery: mail}"])
def test_an_invalid_delivery_setting_is_refused(said: str, tmp_path: Path) -> None:
    path = tmp_path / "c.yaml"
    path.write_text(f"apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\nartifacts: {said}\n")
    with pytest.raises(ConfigProblems) as raised:
        loader.load(Sources(files=[str(path)]))
    assert [problem.path for problem in raised.value.problems] == [("artifacts", "delivery")]
