"""No command reports success without testing the address that it hands to the user."""

from __future__ import annotations

import re
import socket
import uuid
from unittest import mock

import pytest

from kubeboot.base.paths import ADMIN_CONF
from kubeboot.cluster.machine import endpoint_check
from kubeboot.components.cluster import identity
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects.cluster import IDENTITY_ANNOTATION
from kubeboot.pki.kubeconfig import Kubeconfig, encode
from tests.fakes import tls
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre
from tests.fakes.datacentre.clusters import by_kubeadm
from tests.fakes.host import FakeHost
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

NAME = "api.site.test"
DEAD = "does not work"


@pytest.fixture(scope="module")
def created() -> DataCentre:
    centre = DataCentre()
    centre.names[NAME] = centre["cp-1"].address
    result = centre.run(f"init --control-plane-endpoint {NAME}", on="cp-1").require_success()
    assert "the cluster is ready" in result.err and DEAD not in result.err
    return centre


@pytest.fixture
def centre(created: DataCentre) -> DataCentre:
    return created.fork()


def test_a_working_endpoint_costs_one_request_and_a_copy_with_the_same_ca_is_noticed() -> None:
    own, host, api = str(uuid.UUID(int=1)), FakeHost(), mock.Mock()
    ca, admin = tls.authority().certificate, tls.issued(tls.authority(), "admin")
    config = encode(Kubeconfig("shop", f"https://{NAME}:8443", ca, "admin", admin.certificate, admin.key))
    host.write(ADMIN_CONF, config)
    host.write(identity.PATH, own.encode())
    api.get.return_value = {"data": {"kubeconfig": config.decode()}}
    settings = {"metadata": {"name": "settings", "annotations": {IDENTITY_ANNOTATION: own}}}
    with tls.serving(lambda request: tls.reply(settings), NAME, clients=ca) as server:
        host.dialers[NAME, 8443] = lambda: socket.create_connection(("127.0.0.1", server.port))
        assert endpoint_check.check(api, host, ClusterSpec(), mock.Mock(), waits=True) == ""
        assert len(server.requests) == 1
        host.write(identity.PATH, str(uuid.UUID(int=2)).encode())
        assert "another cluster" in endpoint_check.check(api, host, ClusterSpec(), mock.Mock(), waits=False)


@pytest.mark.parametrize("address", ["192.0.2.99:6443", long("192.0.2.11:9443")])
def test_init_reports_a_dead_endpoint_and_its_advice_repairs_it(address: str) -> None:
    centre = DataCentre()
    result = centre.run(f"init --control-plane-endpoint {address}", on="cp-1").require_success()
    assert f"its endpoint {address} {DEAD} yet" in result.err and "the cluster is ready" not in result.err
    assert f"kubeboot join {address}" in result.out
    (fix,) = re.findall(r"`sudo kubeboot (init [^`]+)`", result.err)
    assert "the cluster is ready" in centre.run(fix, on="cp-1").require_success().err


@pytest.mark.parametrize(
    ("line", "on"),
    [
        ("init", "cp-1"),
        ("kubeconfig", "cp-1"),
        ("kubeconfig --merge", "cp-1"),
        ("up --config FILE", "workstation"),
        ("token create --print-join-command --config FILE", "workstation"),
    ],
)
def test_a_command_warns_only_while_the_endpoint_is_dead(centre: DataCentre, line: str, on: str) -> None:
    line = line.replace("FILE", centre.config("cp-1"))
    assert DEAD not in centre.run(line, on=on).require_success().text
    del centre.names[NAME]
    assert re.search(f"warning.*{DEAD}.*{NAME}", centre.run(line, on=on).require_success().err)


def test_an_endpoint_that_leads_to_another_cluster_is_reported_in_json(centre: DataCentre) -> None:
    centre.run("init", on="other-cp-1").require_success()
    centre.names[NAME] = centre["other-cp-1"].address
    assert NAME in centre.run("init -o json", on="cp-1").require_success().events[-1]["endpointProblem"]


def test_a_control_plane_that_joins_by_another_address_tests_the_endpoint(centre: DataCentre) -> None:
    line = centre.run("init --upload-certs", on="cp-1").out.splitlines()[1].removeprefix("kubeboot ")
    result = centre.run(line.replace(NAME, centre.names.pop(NAME)), on="cp-2").require_success()
    assert DEAD in result.err.splitlines()[-1] and f"getent hosts {NAME}" in result.err


def test_a_restore_reports_a_name_that_still_leads_to_the_lost_machine(centre: DataCentre) -> None:
    centre.run(f"backup create saved {PASSPHRASE}", on="cp-1").require_success()
    centre["cp-1"].power_off()
    result = centre.run(f"restore saved {PASSPHRASE} --config {centre.config('cp-2')}").require_success()
    assert DEAD in result.err.splitlines()[-1]


def test_an_adoption_reports_a_new_endpoint_that_is_dead() -> None:
    centre = by_kubeadm("cp-1").centre
    file = centre.config("cp-1", controlPlaneEndpoint=f"{NAME}:6443")
    assert DEAD in centre.run(f"adopt --yes --config {file}").require_success().err.splitlines()[-1]


def test_the_endpoint_works_once_a_dedicated_load_balancer_has_joined() -> None:
    centre = DataCentre()
    line = f"init --load-balancer machines --control-plane-endpoint {centre['lb-1'].address}"
    result = centre.run(line, on="cp-1").require_success()
    assert "has joined as a load balancer" in result.err and "the cluster is ready" not in result.err
    joined = centre.run(result.out.splitlines()[-1].removeprefix("kubeboot "), on="lb-1").require_success()
    assert "now balances" in joined.err


def test_init_on_a_moved_control_plane_names_the_workers_that_must_join_again() -> None:
    centre = DataCentre()
    join = centre.run("init", on="cp-1").require_success().out.removeprefix("kubeboot ")
    centre.run(join, on="w-1").require_success()
    centre.move("cp-1")
    assert "former address: w-1;" in centre.run("init", on="cp-1").require_success().text
    join = centre.run("token create --print-join-command", on="cp-1").require_success().out
    centre.run(join.removeprefix("kubeboot "), on="w-1").require_success()
    assert "former address" not in centre.run("init", on="cp-1").require_success().text
