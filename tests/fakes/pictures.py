"""Comparable snapshots of a machine and its cluster, without the values that differ in every run."""

from __future__ import annotations

import dataclasses
import functools
import operator
import re
from typing import Any

from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import firewall
from kubeboot.kube.objects.cluster import IDENTITY_ANNOTATION
from kubeboot.kube.records import kubeboot_version
from tests.fakes.api import BOOKKEEPING
from tests.fakes.entries import File
from tests.fakes.world import World

SECRET = re.compile(
    r"/etc/kubernetes/(pki/.*|[a-z-]+\.conf)|/var/lib/kubelet/pki/.*|/var/lib/etcd/.*|.*/cluster-id"
)
INPUTS = re.compile(rb"(kubeboot\.io/inputs: )\S+")
JOINS = b'    - "--initial-cluster-state=existing"\n'
"""A repair adds this flag to the first member's manifest, so that it never founds a cluster again."""
STAYS = ("net.bridge.bridge-nf-call-iptables", "net.bridge.bridge-nf-call-ip6tables")
"""Sysctls that remain after a reset, because their kernel module stays loaded."""
CREATED_ON_DEMAND = (haproxy.STATE, firewall.ADDONS_STATE)
"""A resumed run may leave these directories to the timers' scripts, which also create them after a boot."""


def essence(world: World) -> dict[str, Any]:
    """Return the state that two runs have in common: without keys, signatures and derived values."""
    found = world.host.snapshot()
    found["files"] = {path: _plain(path, file) for path, file in found["files"].items()}
    found["dirs"] = {path: entry for path, entry in found["dirs"].items() if path not in CREATED_ON_DEMAND}
    objects = sorted(map(_object, world.api.objects.values()), key=operator.itemgetter(0))
    return found | world.cluster() | {"objects": objects}


@functools.cache
def _plain(path: str, file: File) -> File:
    data = b"***" if SECRET.fullmatch(path) else INPUTS.sub(rb"\1***", file.data.replace(JOINS, b""))
    return dataclasses.replace(file, data=data)


def _object(obj: dict[str, Any]) -> tuple[str, object]:
    kind, meta = obj["kind"], obj["metadata"]
    if kind == "CertificateSigningRequest":
        return kind, None
    name = f"{kind} {meta.get('namespace')}/{meta['name']}"
    if kind == "Secret" or meta["name"] == "cluster-info":
        return name, sorted(obj["data"])
    if IDENTITY_ANNOTATION in meta.get("annotations", ()):
        meta = {**meta, "annotations": {**meta["annotations"], IDENTITY_ANNOTATION: "***"}}
        # A run that is killed after its last change does not record its version, and neither does the rerun.
        meta["annotations"].pop(kubeboot_version.ANNOTATION, None)
    ignored = (*BOOKKEEPING, "annotations") if kind == "Pod" else BOOKKEEPING
    return name, {**obj, "metadata": {key: value for key, value in meta.items() if key not in ignored}}


def bare(world: World) -> dict[str, Any]:
    """Return a snapshot of the machine without its kernel modules, which are never unloaded."""
    found = world.host.snapshot(ignore=("/var/log/kubeboot",))
    found["sysctls"] = {key: value for key, value in found["sysctls"].items() if key not in STAYS}
    return {name: table for name, table in found.items() if name != "modules"} | world.cluster()


def differing(one: dict[str, Any], other: dict[str, Any]) -> dict[str, Any]:
    """Return the differences between two snapshots, by table."""
    found = {}
    for name in one.keys() | other.keys():
        has, wants = one.get(name), other.get(name)
        if has != wants and isinstance(has, dict) and isinstance(wants, dict):
            found[name] = {
                k: (has.get(k), wants.get(k)) for k in {*has, *wants} if has.get(k) != wants.get(k)
            }
        elif has != wants:
            found[name] = (has, wants)
    return found
