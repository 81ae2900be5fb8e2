"""Every script that runs on a machine passes shellcheck, in all of its variants."""

from __future__ import annotations

import itertools
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kubeboot.base import templating
from kubeboot.components.credentials import certificate_approver, certificate_timer
from kubeboot.components.etcd import defragmentation, snapshots
from kubeboot.components.network import firewall, metadata_block, policy_gate, restricted_ports
from kubeboot.config.node import NodeSettings
from kubeboot.host.distributions import MANAGERS
from tests.fakes import scripts
from tests.fakes.settings import VALUES
from tests.fakes.typed import read
from tests.fakes.typed_worlds import text
from tests.variants import long

pytestmark = [pytest.mark.slow, pytest.mark.needs("shellcheck")]

TEMPLATES = Path(__file__).parents[2] / "templates"
FRAGMENTS = ("approver/", "firewall/reload-firewalld.sh", "os/reboot-reasons.sh")
"""Files without Jinja that are checked together with the scripts that use them."""
DESTINATIONS = {name: VALUES[f"etcd.snapshots.{name}"] for name in ("recipients", "s3", "command")}
SETTINGS = (
    "",
    text({"etcd": {"snapshots": DESTINATIONS}}),
    "loadBalancer: {virtualIP: {address: 192.0.2.100}}\nnetworking: {encryption: wireguard}",
    "networking: {podSubnet: '10.244.0.0/16,fd00:244::/56', serviceSubnet: '10.96.0.0/12,fd00:96::/112'}",
    "networking: {podNetwork: none, kubeProxy: false}",
    "networking: {podNetwork: cilium}",
)
NODES = (
    NodeSettings("cp-1", "192.0.2.11", "control_plane"),
    NodeSettings("cp-2", "192.0.2.12", "control_plane", "fd00::12", cri_socket="unix:///run/crio/crio.sock"),
    NodeSettings("worker-1", "192.0.2.21", "worker"),
    NodeSettings("etcd-1", "192.0.2.31", "etcd"),
)
FIRST_BOOT = {
    "journal": "/journal",
    "command": "kubeboot init",
    "ca_marker": "marker",
    "pki": "/pki",
    "host": "h",
    "port": 1,
}


def rendered() -> Iterator[str]:
    for path in TEMPLATES.rglob("*.sh"):
        if not str(path.relative_to(TEMPLATES)).startswith(FRAGMENTS):
            yield path.read_text()
    for spec, node in itertools.product([read(lines).spec for lines in SETTINGS], NODES):
        for component in (snapshots, defragmentation, firewall, restricted_ports):
            yield component.script(spec, node)
        yield restricted_ports.script(spec, node, restricted_ports.TUNNEL_ONLY)
    yield restricted_ports.script(read("networking: {podNetwork: none, restrictVxlan: true}").spec, NODES[2])
    yield metadata_block.contents(("192.0.2.80",))[metadata_block.SCRIPT]
    yield policy_gate.script("worker-1")
    yield certificate_timer.script()
    yield templating.template("os/report-reboot.sh.j2")
    yield templating.template("firewall/docker-forwarding.sh.j2", links=("cni0", "flannel.1"))
    for is_used in (False, True):
        download = is_used and {"url": "https://example.org/kubeboot", "sha256": "0" * 64}
        options = {"download": download, "is_first": is_used, "ca_key_command": is_used}
        yield templating.template(
            "first-boot/run.sh.j2", managers=MANAGERS if is_used else (), **options, **FIRST_BOOT
        )


def plain_lines(template: Path) -> set[str]:
    return {line for line in template.read_text().splitlines() if "{{" not in line and "{%" not in line}


def covering(variants: set[str]) -> Iterator[str]:
    """Yield a few variants that together have every line of the templates that any variant has."""
    missing = {line for template in TEMPLATES.rglob("*.sh*") for line in plain_lines(template)}
    for script in sorted(variants, key=lambda script: (len(script), script), reverse=True):
        if found := missing.intersection(script.splitlines()):
            missing -= found
            yield script


@pytest.fixture(scope="module", params=["each line", long("each variant")])
def directory(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = scripts.install(
        certificate_approver.steps(read("").spec, NODES[0]), tmp_path_factory.mktemp("sh")
    )
    variants = set(rendered())
    for number, script in enumerate(covering(variants) if request.param == "each line" else variants):
        (place / f"script-{number}").write_text(script)
    return place


def test_shellcheck_finds_nothing(directory: Path) -> None:
    """approver-common.sh is checked through the scripts that source it."""
    names = [path.name for path in directory.iterdir() if not path.name.endswith((".awk", "-common.sh"))]
    command = ("shellcheck", "--shell=sh", "--external-sources", "--check-sourced", *names)
    done = subprocess.run(command, cwd=directory, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_line_of_every_script_template_is_checked(directory: Path) -> None:
    checked = {line for path in directory.iterdir() for line in path.read_text().splitlines()}
    for template in TEMPLATES.rglob("*.sh*"):
        assert plain_lines(template) <= checked, template
