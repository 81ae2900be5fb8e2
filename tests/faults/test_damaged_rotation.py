"""A control plane that is damaged during a CA rotation is repaired, and the rotation then ends."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.clusters import SMALL, Cluster, at, created, kill
from tests.faults.damage import make_cold

pytestmark = [pytest.mark.sim, pytest.mark.slow]

PKI, PAIRS = "/etc/kubernetes/pki", "/etc/kubernetes/rotation"


def repair_and_resume(cluster: Cluster, subject: str) -> None:
    new_key = cluster["cp-1"].content(f"{PAIRS}/new.key")
    cluster.centre.wait()
    assert cluster.run("up --yes").last.get("reason") == "KB_ROTATION"
    cluster.centre.wait()
    cluster.run(f"certs rotate-ca {subject} --yes").require_success()
    assert cluster["cp-1"].content(f"{PKI}/{subject}.key") == new_key


def test_a_new_server_certificate_suits_clients_that_trust_only_the_old_ca() -> None:
    cluster = created("cp-1 cp-2 cp-3")
    cluster.run("certs rotate-ca ca --yes", listen=at("renewing credentials", kill))
    cluster["cp-1"].remove(f"{PKI}/apiserver.crt")
    cluster["cp-1"].power_off()
    cluster["cp-1"].power_on()
    repair_and_resume(cluster, "ca")


@pytest.mark.parametrize("subject", ["ca", pytest.param("front-proxy-ca", marks=pytest.mark.long)])
def test_up_completes_a_half_replaced_ca(subject: str) -> None:
    cluster = created(SMALL)
    cluster.run(f"certs rotate-ca {subject} --yes", listen=at("signing with the new key", kill))
    machine = cluster["cp-1"]
    both = machine.content(f"{PAIRS}/new.crt") + machine.content(f"{PAIRS}/old.crt")
    machine.write(f"{PKI}/{subject}.crt", both, 0o644)
    make_cold(machine)
    assert "reset" not in str(cluster.fork().run_on("cp-1", "init").last)
    repair_and_resume(cluster, subject)
