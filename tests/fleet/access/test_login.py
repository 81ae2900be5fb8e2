"""How a machine's access settings from the inventory are passed to ssh and sudo."""

from __future__ import annotations

import pytest

from kubeboot.base import errors
from kubeboot.fleet.access import login
from kubeboot.host.ssh.host import SshHost
from kubeboot.inventory.model import Access, Machine


def machine(**access: object) -> Machine:
    return Machine("w-1", frozenset({"worker"}), Access(host="192.0.2.1", **access))  # type: ignore[arg-type]


@pytest.mark.parametrize("given", ["geheim es", "geheim es\n", "geheim es\r\n"])
def test_a_trailing_line_break_is_stripped_from_a_password(given: str) -> None:
    host = login.open_host(machine(sudo_password=given))
    assert isinstance(host, SshHost) and host.connection.login.sudo_password == "geheim es"


def test_a_password_of_two_lines_is_refused_and_not_shown() -> None:
    with pytest.raises(errors.ConfigInvalid) as raised:
        login.open_host(machine(sudo_password="geheim\nes"))
    assert "line break" in str(raised.value) and "geheim" not in f"{raised.value} {raised.value.hint}"
