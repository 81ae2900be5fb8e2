"""Run the Gateway API conformance suite against the addon's Contour and Envoy.

The suite creates many Gateways, but the addon has only one. Contour's Gateway provisioner therefore deploys
them with the addon's images, as in the runs whose results upstream publishes.
"""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

import pytest
import yaml

from tests.e2e.support import component_programs, image_archive
from tests.e2e.support.harness import Lab, Machine
from tests.e2e.support.kube import kubectl

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(control_planes=1, addons=True)]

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
spec: {contour: {deployment: {replicas: 1}}}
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


@pytest.fixture(scope="module")
def programs() -> Path:
    """Build the suite and its echo server, and return their directory."""
    return component_programs.build("gateway-conformance", **PROGRAMS)


@pytest.fixture(scope="module")
def cluster(lab: Lab, programs: Path, tmp_path_factory: pytest.TempPathFactory) -> Machine:
    """Return a single-machine cluster with Contour's provisioner and an address pool for the Gateways."""
    cp, contour = lab["cp-1"], component_programs.module_files("contour", "github.com/projectcontour/contour")
    cp.run("kubeboot", "init", "--single")
    image = image_archive.write(ECHO, programs / "echo-basic", tmp_path_factory.mktemp("image"))
    cp.run("ctr", "-n", "k8s.io", "images", "import", "-", stdin=image)
    network = cp.address.rpartition(".")[0]
    cp.run("kubeboot", "addon", "enable", "metallb", "--set", f"addresses=[{network}.200-{network}.249]",
           "--set", "controlPlanes=true")  # fmt: skip
    files = [contour / "examples" / name for name in ("gateway/00-crds.yaml", "contour/01-crds.yaml")]
    files += sorted((contour / "examples/gateway-provisioner").glob("*.yaml"))
    for file in files:
        kubectl(cp, "apply", "--server-side", "-f", "-", stdin=file.read_bytes())
    kubectl(cp, "apply", "-f", "-", stdin=CLASS.encode())
    return cp


@pytest.mark.parametrize(("profile", "core", "extended"), [("TLS", 11, 0), ("GRPC", 12, 0), ("HTTP", 32, 21)])
def test_at_least_as_many_tests_pass_as_in_the_upstream_report(
    cluster: Machine, programs: Path, tmp_path: Path, profile: str, core: int, extended: int
) -> None:
    """`core` and `extended` are the numbers of tests that Contour 1.33.0 passed."""
    # the previous profile's pods may take five minutes to terminate while clients are connected
    kubectl(cluster, "delete", "namespace", "-l", "gateway-conformance", "--timeout=360s")
    config, report = tmp_path / "admin.conf", tmp_path / "report.yaml"
    config.write_text(cluster.run("kubeboot", "kubeconfig").out)
    command = (
        programs / "suite", "-test.v", "-gateway-class=contour", f"-conformance-profiles=GATEWAY-{profile}",
        f"-skip-tests={','.join(SKIPPED)}", f"-exempt-features={EXEMPT}", f"-report-output={report}",
        "-organization=projectcontour", "-project=contour", "-url=https://projectcontour.io",
        "-version=v1.33.8", "-contact=@projectcontour/maintainers",
    )  # fmt: skip
    with (tmp_path / "suite.log").open("wb") as log:
        environment = {**os.environ, "KUBECONFIG": str(config)}
        subprocess.run(command, stdout=log, stderr=log, check=False, env=environment)
    assert report.exists(), (tmp_path / "suite.log").read_text()[-4000:]
    [found] = yaml.safe_load(report.read_text())["profiles"]
    print(yaml.safe_dump(found))
    for level, wanted in (("core", core), ("extended", extended)):
        statistics = found.get(level, {}).get("statistics", {"Passed": 0, "Failed": 0})
        assert (statistics["Failed"], statistics["Passed"] >= wanted) == (0, True), found
