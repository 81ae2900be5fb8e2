"""Run the Gateway API conformance suite against the addon's Contour and Envoy.

The suite creates many Gateways, but the addon has only one. Contour's Gateway provisioner therefore deploys
them with the addon's images, as in the runs whose results upstream publishes.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import Any

import yaml

from tests.e2e.support import addons, component_programs, image_archive
from tests.e2e.support.harness import Machine
from tests.e2e.support.kube import apply, kubectl

PROGRAMS = {
    "suite": "kubeboot.io/lab/gateway-conformance",
    "echo-basic": "sigs.k8s.io/gateway-api/conformance/echo-basic",
}
ECHO = "gcr.io/k8s-staging-gateway-api/echo-basic:v20240412-v1.0.0-394-g40c666fd"
"""The image that the suite's pods run."""
CLASS = """\
apiVersion: projectcontour.io/v1alpha1
kind: ContourDeployment
metadata: {name: contour, namespace: projectcontour}
spec:
  contour: {deployment: {replicas: 1}}
  envoy: {workloadType: Deployment, deployment: {replicas: 1}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata: {name: contour}
spec:
  controllerName: projectcontour.io/gateway-controller
  parametersRef:
    {group: projectcontour.io, kind: ContourDeployment, name: contour, namespace: projectcontour}
"""
SKIPPED = (
    "HTTPRouteRedirectPortAndScheme",
    "GatewayStaticAddresses",
    "HTTPRouteInvalidParentRefSectionNameNotMatchingPort",
    "HTTPRouteHTTPSListener",
)
"""Contour's upstream runs skip these tests, and exempt the feature below."""
EXEMPT = "HTTPRouteRequestPercentageMirror"
UPSTREAM = {
    "GATEWAY-TLS": {"core": 11, "extended": 0},
    "GATEWAY-GRPC": {"core": 12, "extended": 0},
    "GATEWAY-HTTP": {"core": 32, "extended": 21},
}
"""The numbers of tests that Contour 1.33.0 passed, by profile and support level."""


def prepare(cp: Machine, directory: Path) -> None:
    """Install Contour's provisioner and an address pool for Gateways that all run on the control plane."""
    programs = component_programs.build("gateway-conformance", **PROGRAMS)
    contour = component_programs.module_files("contour", "github.com/projectcontour/contour")
    image = image_archive.write(ECHO, programs / "echo-basic", directory)
    cp.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=image)
    network = cp.address.rpartition(".")[0]
    addons.enable(cp, "metallb", f"--set=addresses={network}.200-{network}.249", "--set=controlPlanes=true")
    files = [contour / "examples" / name for name in ("gateway/00-crds.yaml", "contour/01-crds.yaml")]
    files += sorted((contour / "examples/gateway-provisioner").glob("*.yaml"))
    for file in files:
        kubectl(cp, "apply", "--server-side", "-f", "-", stdin=file.read_bytes())
    apply(cp, CLASS)


def run(cp: Machine, directory: Path, *options: str) -> dict[str, Any]:
    """Run the suite, and return the report of each profile."""
    programs = component_programs.build("gateway-conformance", **PROGRAMS)
    config, report = directory / "admin.conf", directory / "report.yaml"
    config.write_text(cp.run("kubeboot", "kubeconfig").out)
    report.unlink(missing_ok=True)
    command = (
        programs / "suite", "-test.v", "-test.timeout=15m",
        "-gateway-class=contour", "-cleanup-base-resources=false",
        f"-conformance-profiles={','.join(UPSTREAM)}",
        f"-skip-tests={','.join(SKIPPED)}", f"-exempt-features={EXEMPT}", f"-report-output={report}",
        "-organization=projectcontour", "-project=contour", "-url=https://projectcontour.io",
        "-version=v1.33.8", "-contact=@projectcontour/maintainers", *options,
    )  # fmt: skip
    with (directory / "suite.log").open("ab") as log:
        environment = {**os.environ, "KUBECONFIG": str(config)}
        subprocess.run(command, stdout=log, stderr=log, check=False, env=environment)
    assert report.exists(), (directory / "suite.log").read_text()[-4000:]
    found = yaml.safe_load(report.read_text())["profiles"]
    print(yaml.safe_dump(found))
    return {profile["name"]: profile for profile in found}


def passes_alone(cp: Machine, directory: Path, test: str) -> bool:
    """Repeat one test.

    Consecutive tests reuse the names of routes, so the Contour of a deleted Gateway can still write its
    status into a route of the next test.
    """
    run(cp, directory, f"-run-test={test}")
    return f"--- PASS: Conformance/{test} " in (directory / "suite.log").read_text()
