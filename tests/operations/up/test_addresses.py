"""`up` and `plan` with addresses instead of a file."""

from __future__ import annotations

import dataclasses
import errno
import itertools
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.config.spec import SshOptions
from kubeboot.inventory import addresses
from kubeboot.pki import kubeconfig
from tests.fakes.datacentre.centre import KILLED, DataCentre
from tests.fakes.datacentre.machine import Machine

PUBLIC = {"cp-1": "203.0.113.1", "w-1": "203.0.113.2", "w-2": "203.0.113.3"}
FIRST, SECOND, THIRD = PUBLIC.values()
BOTH = f"--control-plane ops@{FIRST} --worker ops@{SECOND}:2222"
UP = f"up {BOTH} --pod-network-cidr 10.50.0.0/16 --kubernetes-version 1.36"


class BehindNat(DataCentre):
    """The workstation reaches only the open ports of the public addresses."""

    open_ports: tuple[int, ...] = (8443, 6443)

    def __init__(self) -> None:
        super().__init__()
        self.names |= {public: self[name].address for name, public in PUBLIC.items()}

    def connect(self, source: Machine, address: str, port: int) -> Any:
        if source.name == "workstation" and not (address in self.names and port in self.open_ports):
            raise OSError(errno.EHOSTUNREACH, "No route to host")
        return super().connect(source, self.names.get(address, address), port)

    def files(self) -> dict[str, bytes]:
        paths = Path(self.directory).rglob("*")
        return {str(path.relative_to(self.directory)): path.read_bytes() for path in paths if path.is_file()}

    def run_unchanged(self, line: str, code: int) -> str:
        before, result = self.files(), self.run(line)
        assert (result.code, result.changes, self.files()) == (code, [], before), result.text
        return result.text


@pytest.fixture(scope="module")
def created() -> DataCentre:
    centre = BehindNat()
    assert centre.run(UP, kill_after=30).code == KILLED
    assert "cluster.yaml" in centre.files()
    assert f"export KUBECONFIG={centre.directory}/kubeconfig\n" in centre.run(UP).require_success().err
    return centre


@pytest.fixture
def centre(created: DataCentre) -> DataCentre:
    return created.fork()


def test_every_form_of_address_is_read_as_written() -> None:
    hosts = ("192.0.2.1", "2001:db8::1", "fe80::1%eth0", "my_alias", "a.example.org")
    for user, host, port in itertools.product((None, "ops", "a@corp"), hosts, (None, 22, 65535)):
        login = SshOptions(host=host, user=user, port=port)
        assert addresses.parse(addresses.describe(login), "--worker") == login


def test_invalid_addresses_are_refused() -> None:
    for text in ("", "ops@", "@a", "a:", "a:0", "a:65536", "a b", "-x", "10.0.0", "[::1", "u:secret@a"):
        with pytest.raises(errors.UsageProblem, match=r"--worker .* is not a valid address") as raised:
            addresses.parse(text, "--worker")
        assert "secret" not in raised.value.message


def test_the_cluster_file_has_the_names_and_only_the_given_settings(centre: BehindNat) -> None:
    assert yaml_text.load(centre.files()["cluster.yaml"]) == {
        "apiVersion": "kubeboot.io/v1alpha1",
        "kind": "Cluster",
        "clusterID": centre["cp-1"].read("/var/lib/kubeboot/cluster-id").decode().strip(),
        "kubernetesVersion": "v1.36",
        "networking": {"podSubnet": "10.50.0.0/16"},
        "hosts": [
            {"name": "cp-1", "role": "control-plane", "ssh": {"host": FIRST, "user": "ops"}},
            {"name": "w-1", "role": "worker", "ssh": {"host": SECOND, "user": "ops", "port": 2222}},
        ],
    }
    centre.run_unchanged("plan --config cluster.yaml", 0)
    assert "not overwritten" not in centre.run_unchanged(UP, 0)
    assert "edit profile there" in centre.run_unchanged(f"plan {BOTH} --profile default", 0)


def test_every_kubeconfig_works_behind_nat(centre: BehindNat) -> None:
    centre.run("kubeconfig --merge --config cluster.yaml").require_success()
    printed = [
        centre.run(f"kubeconfig --config cluster.yaml {more}").out.encode()
        for more in ("", f"--server https://{FIRST}:8443")
    ]
    printed.append(centre.run(f"kubeconfig --server https://{FIRST}:8443", on="cp-1").out.encode())
    for data in (*printed, centre.files()["kubeconfig"], centre.files()[".kube/config"]):
        config = kubeconfig.decode(data)
        assert (config.server, config.tls_server_name) == (f"https://{FIRST}:8443", "kubernetes")
    assert Path(centre.directory, "kubeconfig").stat().st_mode & 0o777 == 0o600
    centre.run("token list --kubeconfig kubeconfig").require_success()


def test_the_variables_of_init_apply_only_with_addresses(centre: BehindNat) -> None:
    variables = {"KUBEBOOT_SERVICE_DNS_DOMAIN": "other.example", "KUBEBOOT_CONTROL_PLANE": "1"}
    centre.run("plan --config cluster.yaml", env=variables).require_success()
    assert centre.run(f"plan {BOTH}", env=variables).code == 4


def test_closed_ports_are_reported_and_no_kubeconfig_is_replaced(centre: BehindNat) -> None:
    centre.open_ports = ()
    assert "allow TCP port 8443" in centre.run_unchanged(UP, 5)
    centre.open_ports, before = (6443,), centre.files()
    saved = Path(centre.run(f"{UP} -o json").events[-1]["kubeconfig"])
    assert kubeconfig.decode(saved.read_bytes()).server == f"https://{FIRST}:6443"
    assert centre.files() == {**before, "kubeconfig-2": saved.read_bytes()}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (f"--control-plane ops@{FIRST}", f"lists the worker ops@{SECOND}:2222"),
        (f"{BOTH} --worker {THIRD}", f"lacks the worker {THIRD}"),
        (f"--control-plane {FIRST} --save-to new", "w-1 is in the cluster, but not among the addresses"),
    ],
)
def test_other_addresses_remove_and_replace_nothing(centre: BehindNat, arguments: str, message: str) -> None:
    assert message in centre.run_unchanged(f"up --yes {arguments}", 4)


def test_mistakes_are_reported_before_any_change(monkeypatch: pytest.MonkeyPatch) -> None:
    centre = BehindNat()
    assert "is given twice" in centre.run_unchanged(f"{UP} --worker {FIRST}", 4)
    assert "are the same machine, w-1" in centre.run_unchanged(f"{UP} --worker {centre['w-1'].address}", 4)
    assert "cannot be read" in centre.run_unchanged(f"{UP} --ssh-key missing", 2)
    assert "lists `hosts`" in centre.run_unchanged(f"{UP} --config {centre.config('cp-1')}", 2)
    assert "needs --control-plane" in centre.run_unchanged(f"up --worker {FIRST}", 2)
    assert "needs no playbook" in centre.run_unchanged("up -i hosts.ini cluster.yml", 2)
    centre["w-2"].power_off()
    assert THIRD in centre.run_unchanged(f"{UP} --worker {THIRD}", 5)
    facts = dataclasses.replace(centre["w-1"].facts(), hostname="CP-1")
    monkeypatch.setattr(centre["w-1"], "facts", lambda: facts)
    assert "have the same host name, cp-1" in centre.run_unchanged(UP, 4)
    centre.write("cluster.yaml", "kind: Other\n")
    assert "already exists" in centre.run_unchanged(UP, 4)


def test_a_failed_preflight_saves_no_file_that_would_block_the_corrected_command() -> None:
    centre = BehindNat()
    before, result = centre.files(), centre.run(f"up {BOTH} --pod-network-cidr 192.0.0.0/16")
    assert (result.code, centre.files()) == (1, before), result.text
    centre.run(f"up --control-plane {FIRST} --worker {THIRD}").require_success()


def test_previews_save_nothing_and_report_an_endpoint_without_failover() -> None:
    centre, planes = BehindNat(), f"--control-plane {FIRST},{SECOND}"
    assert "the endpoint is a single machine, cp-1" in centre.run_unchanged(f"plan {planes}", 10)
    assert "single machine" not in centre.run_unchanged(f"up --dry-run {planes} --virtual-ip 192.0.2.200", 0)


def test_one_machine_runs_workloads_at_the_given_address_with_the_given_configuration() -> None:
    centre = DataCentre()
    address = centre["solo"].address
    policy = centre.write("audit.yaml", "apiVersion: audit.k8s.io/v1\nkind: Policy\nrules: [{level: None}]\n")
    settings = centre.config(
        "", kubelet={"maxPods": 50}, audit={"policyFile": f"{centre.directory}/{policy}"}
    )
    centre.run(f"up --control-plane {address} --config {settings} --save-to 'a b'").require_success()
    saved = yaml_text.load(Path(centre.directory, "a b/cluster.yaml").read_bytes())
    assert (saved["single"], saved["kubelet"], saved["hosts"][0]["address"]) == (
        True,
        {"maxPods": 50},
        address,
    )
    centre.run("plan --config 'a b/cluster.yaml'").require_success()


@pytest.mark.parametrize(
    ("typed", "right"),
    [
        ("plan ops@a ops@b c -v", "plan --control-plane ops@a --worker ops@b --worker c -v"),
        (
            "up --control-plane a b --worker c d",
            "up --control-plane a --control-plane b --worker c --worker d",
        ),
        ("up cluster.yaml", "up --config cluster.yaml"),
        ("up hosts.ini --limit a", "up -i hosts.ini --limit a"),
    ],
)
def test_bare_arguments_get_the_exact_command(typed: str, right: str) -> None:
    assert f"`kubeboot {right}`" in BehindNat().run_unchanged(typed, 2)
