"""Write access to the cluster's stored inventory must not allow running commands on a workstation."""

from __future__ import annotations

from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.fleet.access import login
from kubeboot.fleet.discovery import record
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.login import Login
from kubeboot.inventory.model import Access, Inventory, Machine, require_usable

WORKER = frozenset({"worker"})
ANY_KEY = (("StrictHostKeyChecking", "no"), ("UserKnownHostsFile", "/dev/null"))


def written(name: str = "w-1", **access: Any) -> str:
    """Return the Secret's field with one machine, as anyone with write access could set it."""
    (made,) = record.from_field(record.encode([Machine("w-1", WORKER)]))
    return record.to_field([{**made, "name": name, "access": {**made["access"], **access}}])


def found(**access: Any) -> Machine:
    (machine,) = record.decode(written(**access))
    return machine


def test_stored_commands_file_paths_and_the_local_flag_are_ignored(tmp_path: Any) -> None:
    bad = [
        ["ProxyCommand", "touch /tmp/x"],
        ["proxycommand", "id"],
        *map(list, ANY_KEY),
        ["Include", "/tmp/x"],
    ]
    (tmp_path / "config").write_text("Host *\n  ProxyCommand id\n")
    machine = found(options=bad, local=True, config=str(tmp_path / "config"), password="x")
    assert machine.access == Access()
    assert isinstance(login.open_host(machine), SshHost)


def test_the_connection_details_of_a_machine_survive_a_round_trip() -> None:
    where = (("ProxyJump", "ops@gate:22,[2001:db8::1]:2222"), ("HostKeyAlias", "w"))
    key = "SHA256:" + "A" * 43
    given = Machine(
        "w-1",
        WORKER,
        Access(host="10.0.0.9", user="DOM\\ops", port=22, options=where, host_keys=(key,)),
        node_name="ip-10-0-0-9",
    )
    assert record.decode(record.encode([given])) == (given,)


def test_a_users_private_ssh_options_are_not_stored_in_the_cluster() -> None:
    options = (("ProxyCommand", "sshpass -p hunter2 ssh -W %h:%p gate"), *ANY_KEY, ("ProxyJump", "$(id)"))
    text = str(record.from_field(record.encode([Machine("w-1", WORKER, Access(options=options))])))
    assert "hunter2" not in text and "Known" not in text and "$(id)" not in text


def test_the_local_machine_is_stored_by_its_address() -> None:
    text = record.encode([Machine("w-1", WORKER, Access(local=True), "10.0.0.9")])
    assert record.decode(text)[0].access == Access(host="10.0.0.9")


@pytest.mark.parametrize(
    "bad",
    [
        {"name": "../../root/.ssh/config"},
        {"name": "a b"},
        {"name": "-oProxyCommand=id"},
        {"host": "h\n  ProxyCommand id"},
        {"host": "$(id)"},
        {"host": "-oProxyCommand=id"},
        {"user": "ops\nMatch exec id"},
        {"user": "ops;id"},
        {"key_file": "k\nMatch exec id"},
        {"port": "22\nMatch exec id"},
        {"host_keys": ["ssh-ed25519\nMatch exec id"]},
        {"host": ["x"]},
        {"options": "x"},
    ],
)
def test_stored_values_that_could_inject_ssh_options_are_refused(bad: dict[str, Any]) -> None:
    with pytest.raises(errors.ConfigInvalid) as raised:
        record.decode(written(**bad))
    assert raised.value.reason == "KB_FLEET_RECORD" and "delete secret" in str(raised.value.hint)


def test_an_inventory_with_an_invalid_name_or_user_is_refused_immediately() -> None:
    machine = Machine("../cp", frozenset({"control_plane"}), Access(user="a b"))
    with pytest.raises(errors.ConfigInvalid) as raised:
        require_usable(Inventory("hosts.ini", (machine,)))
    assert "is not a valid name" in str(raised.value.output) and "is not a valid user" in str(
        raised.value.output
    )


def test_ssh_options_common_to_the_inventory_apply_to_a_machine_being_removed() -> None:
    way = Access(options=(("ProxyCommand", "nc gate %h"),))
    same = Inventory("x", tuple(Machine(name, WORKER, way) for name in ("a", "b")))
    other = Inventory("x", (*same.machines, Machine("c", WORKER)))
    assert record.with_common_ssh_options(found(), same).access == way
    assert record.with_common_ssh_options(found(), other).access == Access()
    config = login.ssh_config(record.with_common_ssh_options(found(host="10.0.0.9"), same))
    assert Login("w-1", config).connection().host == "10.0.0.9"


def test_a_node_name_is_stored_and_must_be_valid() -> None:
    (kept,) = record.decode(record.encode([Machine("web_1", WORKER, node_name="web-1")]))
    assert kept.node_name == "web-1"
    with pytest.raises(errors.ConfigInvalid):
        record.decode(record.encode([Machine("web_1", WORKER, node_name="../x")]))
