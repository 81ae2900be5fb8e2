"""Reworded comments restart nothing in a cluster of kubeboot 1.0."""

from __future__ import annotations

import hashlib

import pytest

from kubeboot.base import templating
from kubeboot.migrations.former_wording import FORMER, canonical
from tests.every import every
from tests.fakes.typed import type_init
from tests.fakes.world import World

CHECKSUMS = {
    "haproxy/haproxy.cfg.j2": "c08d51bfee19b7f2",
    "haproxy/follow.sh": "1050db57c3299bae",
    "keepalived/keepalived.conf.j2": "b8c12b8c88e6ca83",
    "flannel/publish.sh": "59a251fc6a2af658",
    "kube-proxy/config.conf.j2": "57314ebd11630a44",
    "containerd/config.toml.j2": "38617e86e7b093e1",
    "systemd/kubelet.service.j2": "b2b480a33baf8bf9",
    "kubelet/10-kubeadm.conf.j2": "6741f95c0e77f4f8",
    "systemd/kubeboot-service-route.service.j2": "e86e6e8b1925ea7c",
}
"""The templates of kubeboot 1.0. If one must really change, remove it here and its comments from FORMER."""


@every("name", CHECKSUMS)
def test_only_the_wording_has_changed(name: str) -> None:
    assert hashlib.sha256(canonical(templating.read(name))).hexdigest()[:16] == CHECKSUMS[name]


def test_every_entry_is_needed() -> None:
    templates = "".join(map(templating.read, CHECKSUMS))
    assert [current for current in FORMER if templates.count(current) != 1] == []


@pytest.mark.sim
def test_init_keeps_files_and_config_maps_with_the_former_wording(monkeypatch: pytest.MonkeyPatch) -> None:
    world, current = World("cp-1"), templating.template
    with monkeypatch.context() as earlier:
        earlier.setattr(
            templating, "template", lambda name, **values: canonical(current(name, **values)).decode()
        )
        type_init(world)
    assert b"no server is everybody's first" in world.host.read("/etc/kubernetes/haproxy/haproxy.cfg")
    assert (
        "Not every address"
        in world.api.get("v1", "ConfigMap", "kube-proxy", "kube-system")["data"]["config.conf"]
    )
    assert type_init(world).changed == 0
