"""Pod traffic passes the firewall rules of a Docker that runs beside kubeboot's containerd."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from kubeboot.base import templating
from kubeboot.components.network.docker_forwarding import SCRIPT, UNIT
from kubeboot.host.model import IptablesTable
from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.distributions import provides

pytestmark = pytest.mark.slow
JUMP = "FORWARD -j KUBEBOOT-PODS"


@pytest.mark.sim
def test_the_unit_follows_docker_without_restarts_and_reset_removes_it() -> None:
    centre = DataCentre()
    up, cp, worker = f"up --config {centre.config('cp-1 w-1')}", centre["cp-1"], centre["w-1"]
    provides("dockerd")(worker)
    centre.run(up).require_success()
    assert worker.is_active(UNIT) and not cp.content(SCRIPT)

    provides("dockerd")(cp)
    worker.iptables_tables = [IptablesTable("iptables-legacy", "filter", ("DOCKER",))]
    assert not centre.run(up).require_success().disruptions
    assert cp.is_active(UNIT) and JUMP in worker.iptables_tables[0].rules

    centre.run("reset --yes", on="w-1").require_success()
    assert not worker.is_active(UNIT) and not worker.content(SCRIPT)


@pytest.mark.needs("linux", "root", "unshare", "iptables-nft", "iptables-legacy")
@pytest.mark.parametrize("tool", ["iptables-nft", "ip6tables-nft", "iptables-legacy", "ip6tables-legacy"])
def test_the_script_adds_its_rules_once_to_the_variant_that_docker_uses(tool: str, tmp_path: Path) -> None:
    (tmp_path / "script").write_text(templating.template("firewall/docker-forwarding.sh.j2", links=("cni0",)))
    commands = (f"{tool} -N DOCKER", "sh script start; sh script start", "sh script stop")
    shell = "".join(f"{command}; {tool} -S; echo; " for command in commands)
    output = subprocess.check_output(("unshare", "--net", "sh", "-ec", shell), cwd=tmp_path, text=True)
    before, started, stopped = output.strip().split("\n\n")
    assert started.count(JUMP) == started.count("-i cni0 -j ACCEPT") == 1
    assert stopped == before
