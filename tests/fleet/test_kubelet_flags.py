"""Commands agree with each other and with the Node about the kubelet's own flags."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.kubelet.config import ADDRESS
from tests.fakes.datacentre import clusters
from tests.fakes.datacentre.centre import DataCentre, roles

pytestmark = [pytest.mark.sim, pytest.mark.slow]

MACHINES = roles("cp-1 w-1")


def read_node(centre: DataCentre, name: str) -> Any:
    return next(each for each in centre.cluster_of("cp-1").list("nodes") if each["metadata"]["name"] == name)


def set_label(centre: DataCentre, name: str, key: str, value: str) -> None:
    node = read_node(centre, name)
    metadata = {**node["metadata"], "labels": {**node["metadata"]["labels"], key: value}}
    centre.cluster_of("cp-1").put("nodes", {**node, "metadata": metadata})


def test_up_does_not_record_an_address_that_the_kubelet_does_not_use() -> None:
    centre = clusters.created(clusters.SMALL).centre
    up = f"up --config {centre.config(MACHINES)}"
    centre["w-1"].write("/etc/default/kubelet", b"KUBELET_EXTRA_ARGS=--node-ip=192.0.2.77\n")
    set_label(centre, "w-1", ADDRESS, "192.0.2.77")
    refused = centre.run(up)
    assert refused.code == 1 and "remove --node-ip from /etc/default/kubelet" in refused.err
    assert read_node(centre, "w-1")["metadata"]["labels"][ADDRESS] == "192.0.2.77"
    centre["w-1"].remove("/etc/default/kubelet")
    centre.run(up).require_success()


def test_a_label_that_was_changed_after_the_registration_stays() -> None:
    centre = clusters.by_kubeadm(clusters.SMALL).centre
    for name in MACHINES:
        flags = centre[name].content(kubelet_service.FLAGS).replace(b'="', b'="--node-labels=pool=staging ')
        centre[name].write(kubelet_service.FLAGS, flags)
        centre[name].restart(kubelet_service.UNIT)
        set_label(centre, name, "pool", "production")
    for command, settings, pool in (
        ("adopt --yes", {}, "production"),
        ("up", {}, "production"),
        ("up", {"node": {"labels": {"pool": "staging"}}}, "staging"),
    ):
        centre.run(f"{command} --config {centre.config(MACHINES, **settings)}").require_success()
        assert {read_node(centre, name)["metadata"]["labels"]["pool"] for name in MACHINES} == {pool}
