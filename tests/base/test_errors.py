"""The chain of causes always ends, and no error is its own cause."""

from __future__ import annotations

import itertools

import pytest

from kubeboot.base import errors
from tests.fakes.datacentre.clusters import SMALL, created


@pytest.mark.parametrize("link", ["__cause__", "__context__"])
@pytest.mark.parametrize(("length", "back_to"), [(n, back) for n in range(1, 4) for back in range(n)])
def test_a_cycle_of_causes_is_followed_once(link: str, length: int, back_to: int) -> None:
    chain = [ValueError(number) for number in range(length)]
    for error, cause in zip(chain, (*chain[1:], chain[back_to]), strict=True):
        setattr(error, link, cause)
    assert list(itertools.islice(errors.causes(chain[0]), length + 1)) == chain


@pytest.mark.sim
@pytest.mark.slow
@pytest.mark.parametrize("flag", ["--yes", "--dry-run", "--force"])
def test_node_remove_ends_if_the_only_api_server_is_gone(flag: str) -> None:
    cluster = created(SMALL)
    cluster["cp-1"].remove("/etc/kubernetes/manifests/kube-apiserver.yaml")
    report = cluster.run_on("cp-1", f"node remove w-1 {flag}")
    assert (report.code, report.changed) == (5, set())
