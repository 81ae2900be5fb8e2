"""Watch a Service that IPVS serves on the virtual machine."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.support import adoption, virtual
from tests.e2e.support.harness import Machine
from tests.e2e.support.traffic import using
from tests.e2e.support.virtual import kubectl

SERVICE = "10.96.0.80"
REQUEST_TIMEOUT = "20"
"""Seconds. It is scaled like kubeboot's own timeouts on this machine."""


def count_ipvs_connections(cp: Machine) -> int:
    return int(cp.run("cat", "/proc/net/ip_vs_stats").out.splitlines()[2].split()[0], 16)


@contextmanager
def undisturbed(cp: Machine) -> Iterator[None]:
    """Assert that IPVS serves every request in the block, and kube-proxy and the workload are unchanged."""

    def read_state() -> tuple[object, ...]:
        proxy = ("daemonset/kube-proxy", "configmap/kube-proxy", "-o", "jsonpath={.items[*].spec}{..data}")
        return kubectl(cp, "-n", "kube-system", "get", *proxy), adoption.started(cp)

    before, connections = read_state(), count_ipvs_connections(cp)
    with using(cp, "web", f"http://{SERVICE}/", REQUEST_TIMEOUT) as seen:
        yield
    print(f"{len(seen.good)} requests, {len(seen.failed)} failed, longest gap {seen.gap:.1f} s")
    assert len(seen.good) > 100 and seen.failed == []
    assert read_state() == before
    expected = connections + len(seen.good)
    virtual.eventually("the statistics of IPVS", 30, lambda: count_ipvs_connections(cp) >= expected)
