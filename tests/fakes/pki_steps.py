"""Helpers that run and check the PKI steps on a fake machine, and read the files that they write."""

from __future__ import annotations

import datetime

from kubeboot.components.credentials import certificates
from kubeboot.config import spec
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Check, Drift, Ok, Step, Target
from kubeboot.engine.values import Secret, Values
from kubeboot.kube.clients.api import Api, NoApi
from kubeboot.pki import build
from tests.fakes.entries import File
from tests.fakes.host import FakeHost
from tests.fakes.pki import AT

SPEC = spec.ClusterSpec(control_plane_endpoint="api.example.org:8443")
NODE = NodeSettings("cp-1", "10.0.0.11", "control_plane")
PKI = "/etc/kubernetes/pki"
DAY = datetime.timedelta(days=1)


def steps(
    spec: spec.ClusterSpec = SPEC, at: datetime.datetime = AT, node: NodeSettings = NODE
) -> dict[str, Step]:
    return {step.id: step for step in certificates.init_steps(spec, node, clock=lambda: at)}


def run(host: FakeHost, todo: dict[str, Step]) -> tuple[Values, dict[str, Check]]:
    """Run the steps as the engine does, without a journal. Return the values and each first check result."""
    vals, target, found = Values(), Target(host, NoApi()), {}
    for name, step in todo.items():
        found[name] = step.check(target.view, vals)
        if isinstance(found[name], Drift):
            step.apply(target, vals)
            assert step.check(target.view, vals) == Ok(), name
        if isinstance(step.check(target.view, vals), Ok):
            for key in step.produces:
                vals.put(key, step.read(target.view, key))
    return vals, found


def pki(host: FakeHost) -> dict[str, File]:
    """Return the files under the pki directory."""
    return {path.removeprefix(f"{PKI}/"): file for path, file in host.files.items() if path.startswith(PKI)}


def vals(signer: build.KeyPair) -> Values:
    """Return the values of a run in which the cluster CA exists."""
    values = Values()
    values.put(certificates.CA, Secret(signer))
    return values


def check(host: FakeHost, step: Step, values: Values | None = None, api: Api | None = None) -> Check:
    """Return the result of the step's check on the machine."""
    return step.check(Target(host, api or NoApi()).view, values or Values())
