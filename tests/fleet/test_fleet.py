"""Unit tests of the fleet code: results, stored inventory, allowed changes, kubeconfigs, SSH options."""

from __future__ import annotations

import base64
import stat
import subprocess
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.cluster.machine import endpoint_check
from kubeboot.config.spec import (
    ApiServer,
    ClusterSpec,
    Etcd,
    ExternalEtcd,
    LoadBalancer,
    Networking,
    NodeOptions,
    Taint,
)
from kubeboot.engine.events import Event, HostFinished
from kubeboot.fleet.access import connect, login
from kubeboot.fleet.discovery import record
from kubeboot.fleet.options import MergeOptions
from kubeboot.fleet.runs.results import MachineResults, failure
from kubeboot.host.ssh import exec as ssh_exec
from kubeboot.host.ssh.login import Login
from kubeboot.inventory.model import Access, Machine
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.operations.kubeconfig import kubeconfig
from kubeboot.operations.remote import exec
from kubeboot.operations.remote.exec import LineWriter
from kubeboot.pki.kubeconfig import Kubeconfig, encode
from kubeboot.plans import up


def machine(name: str = "w-1", **access: Any) -> Machine:
    return Machine(name, frozenset({"worker"}), Access(**access))


def test_the_stages_of_a_machine_are_summed_and_reported_once() -> None:
    told: list[Event] = []
    ledger = MachineResults(told.append)
    ledger.add(HostFinished("a", "changed", ok=1, changed=2, seconds=1.0), last=False)
    assert told == [] and ledger.is_good("a")
    ledger.add(HostFinished("a", "ok", ok=3, seconds=2.0))
    assert told == [HostFinished("a", "changed", ok=4, changed=2, seconds=3.0)]


def test_a_failed_machine_is_excluded_and_not_reported_again() -> None:
    told: list[Event] = []
    ledger = MachineResults(told.append)
    ledger.fail({"a": errors.Unreachable("a: no answer", hint="look")})
    ledger.skip(["a", "b"], "a failed before")
    assert ledger.without_failed({"a": 1, "b": 2, "c": 3}) == {"c": 3}
    assert [(e.host, e.state) for e in told if isinstance(e, HostFinished)] == [
        ("a", "unreachable"),
        ("b", "skipped"),
    ]


def test_a_connection_lost_after_something_was_done_is_a_failure() -> None:
    lost = errors.Unreachable("gone")
    assert (failure("a", lost).state, failure("a", lost, ok=1).state) == ("unreachable", "failed")


def test_parallel_work_continues_when_one_item_fails() -> None:
    def work(number: int) -> int:
        if number == 2:
            raise errors.TimedOut("late")
        return number * 10

    done, failed = connect.map_parallel({"a": 1, "b": 2, "c": 3}, work)
    assert done == {"a": 10, "c": 30} and failed["b"].message == "late"


def test_the_inventory_takes_precedence_over_the_users_ssh_configuration(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/config").write_text("Host *\n  User fallback\n  Port 2200\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    given = machine(host="10.0.0.9", user="ops", options=(("ProxyJump", "gate"),))
    found = Login("w-1", login.ssh_config(given)).connection()
    assert (found.host, found.user, found.port) == ("10.0.0.9", "ops", 2200)
    assert found.gateway is not None and found.gateway.settings.destination == "gate"


@pytest.mark.needs("ssh")
def test_global_options_in_the_users_ssh_configuration_apply_to_jump_hosts_too(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / ".ssh").mkdir()
    (tmp_path / ".ssh/config").write_text("User fallback\nPort 2200\nHost other\n  Port 22\n")
    monkeypatch.setenv("HOME", str(tmp_path))
    given = machine(host="10.0.0.9", user="ops", options=(("ProxyJump", "gate"),))
    found = Login("w-1", login.ssh_config(given)).connection()
    gate = found.gateway
    assert (found.user, found.port) == ("ops", 2200)
    assert gate is not None and (gate.user, gate.port) == ("fallback", 2200)


def test_a_machines_own_ssh_configuration_replaces_the_users(tmp_path: Path) -> None:
    (tmp_path / "config").write_text("Host w-1\n  Port 2201\n")
    assert Login("w-1", login.ssh_config(machine(config=str(tmp_path / "config")))).connection().port == 2201


def test_the_stored_inventory_survives_a_round_trip_without_passwords() -> None:
    given = Machine(
        "cp-1",
        frozenset({"control_plane", "etcd"}),
        Access(
            host="10.0.0.1", options=(("ProxyJump", "gate"),), password="hunter2", sudo_password="hunter3"
        ),
        address="192.168.0.1",
        node=NodeOptions(
            labels={"disk": "ssd"}, taints=(Taint(key="gpu", value="yes", effect="NoSchedule"),)
        ),
    )
    text = record.encode([given])
    assert b"hunter" not in base64.b64decode(text)
    (found,) = record.decode(text)
    assert found.access.options == given.access.options and found.access.password is None
    assert (found.name, found.roles, found.address) == (given.name, given.roles, given.address)
    assert found.node == given.node


def facts(**spec: Any) -> ClusterFacts:
    made = ClusterSpec(control_plane_endpoint="10.0.0.1:8443", kubernetes_version="v1.36.8", **spec)
    return ClusterFacts(b"ca", made, "", (("10.0.0.1", 6443),), "v1.36.8")


def test_settings_that_the_configuration_omits_keep_their_values() -> None:
    found = up.with_requested_spec(ClusterSpec(), facts())
    assert found.spec.kubernetes_version == "v1.36.8"
    assert found.spec.control_plane_endpoint == "10.0.0.1:8443"


def test_an_omitted_load_balancer_mode_keeps_its_value() -> None:
    there = facts(load_balancer=LoadBalancer(mode="machines"))
    assert up.with_requested_spec(ClusterSpec(), there).spec.load_balancer.mode == "machines"


def test_an_omitted_external_etcd_keeps_its_endpoints() -> None:
    external = Etcd(external=ExternalEtcd(endpoints=("https://192.0.2.9:2379",)))
    assert up.with_requested_spec(ClusterSpec(), facts(etcd=external)).spec.etcd == external


def test_secret_encryption_is_kept_and_cannot_be_disabled() -> None:
    there = facts(api_server=ApiServer(encrypt_secrets=True))
    asked = ClusterSpec(api_server=ApiServer(cert_sans=("k8s.example.org",)))
    found = up.with_requested_spec(asked, there).spec.api_server
    assert found.encrypt_secrets and found.cert_sans == ("k8s.example.org",)
    with pytest.raises(errors.ConfigInvalid, match=r"apiServer\.encryptSecrets"):
        up.with_requested_spec(ClusterSpec(api_server=ApiServer(encrypt_secrets=False)), there)


def test_a_kubelet_setting_reaches_every_machine() -> None:
    found = up.with_requested_spec(ClusterSpec(kubelet={"maxPods": 42}), facts())
    assert yaml_text.load(found.kubelet_config)["maxPods"] == 42


@pytest.mark.parametrize(
    "asked",
    [
        ClusterSpec(kubernetes_version="v1.37.3"),
        ClusterSpec(cluster_name="other"),
        ClusterSpec(networking=Networking(pod_subnet="10.9.0.0/16")),
        ClusterSpec(load_balancer=LoadBalancer(mode="external")),
        ClusterSpec(load_balancer=LoadBalancer(port=9443)),
        ClusterSpec(api_server=ApiServer(bind_port=7443)),
        ClusterSpec(etcd=Etcd(data_dir="/var/lib/etcd-ssd")),
        ClusterSpec(api_server=ApiServer(encrypt_secrets=True)),
        ClusterSpec(etcd=Etcd(external=ExternalEtcd(endpoints=("https://192.0.2.9:2379",)))),
    ],
)
def test_a_change_to_an_immutable_setting_is_refused(asked: ClusterSpec) -> None:
    with pytest.raises(errors.ConfigInvalid) as raised:
        up.with_requested_spec(asked, facts())
    assert raised.value.reason == "KB_IMMUTABLE"


def test_a_machines_labels_and_taints_override_the_cluster_wide_ones() -> None:
    spec = ClusterSpec.model_validate({"node": {"labels": {"a": "1", "b": "1"}}})
    given = Machine(
        "w-1",
        frozenset({"worker"}),
        node=NodeOptions(labels={"b": "2"}, taints=(Taint(key="x", effect="NoExecute"),)),
    )
    found = up.machine_spec(spec, given).node
    assert (found.name, found.labels) == ("w-1", {"a": "1", "b": "2"})
    assert found.taints is not None and found.taints[0].effect == "NoExecute"


def config(authority: bytes = b"ca") -> Kubeconfig:
    return Kubeconfig("kubernetes", "https://10.0.0.1:8443", authority, "kubernetes-admin", b"crt", b"key")


def test_a_kubeconfig_is_merged_with_the_existing_entries() -> None:
    there = yaml_text.load(encode(config()).replace(b"kubernetes", b"old"))
    found = kubeconfig.with_context(there, config(), "lab", "x")
    assert [row["name"] for row in found["clusters"]] == ["old", "lab"]
    assert found["current-context"] == "lab" and found["contexts"][1]["context"]["user"] == "lab-admin"
    assert kubeconfig.with_context(found, config(), "lab", "x") == found


def test_another_cluster_with_the_same_name_is_not_overwritten() -> None:
    there = kubeconfig.with_context({}, config(b"other"), "lab", "x")
    with pytest.raises(errors.ConfigInvalid, match="another cluster called lab"):
        kubeconfig.with_context(there, config(), "lab", "x")


@pytest.mark.parametrize(
    ("context", "user", "what"),
    [("lab", "me", "context called lab"), ("old", "lab-admin", "cluster's user called lab-admin")],
)
def test_a_context_or_user_of_another_cluster_is_not_overwritten(context: str, user: str, what: str) -> None:
    there = kubeconfig.with_context({}, config(b"other"), "old", "x")
    there["contexts"] = [{"name": context, "context": {"cluster": "old", "user": user}}]
    with pytest.raises(errors.ConfigInvalid, match=f"x already has another {what}"):
        kubeconfig.with_context(there, config(), "lab", "x")


@pytest.fixture
def working_server(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(endpoint_check, "find_problem", lambda *_: None)


@pytest.mark.usefixtures("working_server")
def test_a_new_kubeconfig_is_accessible_only_to_its_owner(tmp_path: Path) -> None:
    source, to = tmp_path / "admin.conf", tmp_path / "home" / "config"
    source.write_bytes(encode(config()))
    assert kubeconfig.merge(MergeOptions(str(to), path=str(source), context="lab")) == "lab"
    assert stat.S_IMODE(to.stat().st_mode) == 0o600
    assert yaml_text.load(to.read_bytes())["current-context"] == "lab"


@pytest.mark.usefixtures("working_server")
def test_an_existing_kubeconfig_keeps_its_symlink_and_becomes_private(tmp_path: Path) -> None:
    source, real, to = tmp_path / "admin.conf", tmp_path / "dotfiles", tmp_path / "config"
    source.write_bytes(encode(config()))
    real.write_bytes(b"")
    real.chmod(0o644)
    to.symlink_to(real)
    kubeconfig.merge(MergeOptions(str(to), path=str(source), context="lab"))
    assert to.is_symlink() and yaml_text.load(real.read_bytes())["current-context"] == "lab"
    assert stat.S_IMODE(real.stat().st_mode) == 0o600


@pytest.mark.usefixtures("working_server")
def test_a_kubeconfig_that_cannot_be_written_is_reported(tmp_path: Path) -> None:
    source = tmp_path / "admin.conf"
    source.write_bytes(encode(config()))
    with pytest.raises(errors.KubebootError, match="/config cannot be written") as raised:
        kubeconfig.merge(MergeOptions("/proc/kubeboot/config", path=str(source)))
    assert raised.value.reason == "KB_OUTPUT"


def test_command_output_is_split_into_complete_lines() -> None:
    said: list[str] = []
    lines = LineWriter(said.append)
    for part in (b"one\ntw", b"o\n", b"three"):
        lines.write(part)
    lines.finish()
    assert said == ["one", "two", "three"]


class Silent:
    """A machine that refuses every connection."""

    def dial(self, address: str, port: int, timeout: float) -> Any:
        raise ConnectionRefusedError(f"{address}:{port}")


class Speaking(Silent):
    def dial(self, address: str, port: int, timeout: float) -> Any:
        return (address, port)


def test_an_address_is_dialled_through_another_machine_if_its_owner_fails() -> None:
    found = connect.SshDialler({"10.0.0.1": Silent(), "10.0.0.2": Speaking()})  # type: ignore[dict-item]
    assert found.dial("10.0.0.1", 6443, 1.0) == ("10.0.0.1", 6443)
    with pytest.raises(OSError, match=r"10\.0\.0\.1:6443"):
        connect.SshDialler({"10.0.0.1": Silent()}).dial("10.0.0.1", 6443, 1.0)  # type: ignore[dict-item]


@pytest.mark.needs("linux")
def test_the_error_for_an_unknown_command_does_not_show_the_shell_wrapper() -> None:
    ran = subprocess.run(
        ["sh", "-c", ssh_exec.quote_for_login_shell("hostname-of-x; true")], capture_output=True, check=False
    )
    assert ran.stderr.startswith(b"sh: ") and b"printf" not in ran.stderr


def test_a_quoted_command_line_gets_a_hint_to_use_a_shell() -> None:
    assert exec._hint(("hostname; id -un",), 127) == (
        "the command is not run by a shell; use `-- sh -c 'hostname; id -un'`"
    )
    assert exec._hint(("hostname", "-x"), 127) is exec._hint(("a b",), 1) is None
