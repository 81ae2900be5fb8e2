"""Privilege escalation methods that an inventory may request, tested on a real sshd."""

from __future__ import annotations

import getpass

import pytest

from kubeboot.host.ssh import exec
from tests.fakes.ssh_machine import failing, reached
from tests.fakes.sshd import Sshd

pytestmark = pytest.mark.ssh


def test_a_become_method_other_than_sudo_is_rejected_by_name(
    sshd: Sshd, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other method's password is not a sudo password. A root login needs no become method."""
    monkeypatch.setattr(exec, "ROOT", getpass.getuser())
    with reached(sshd, become_method="su") as host:
        assert host.read("/etc/hostname")
    monkeypatch.setattr(exec, "ROOT", "nobody-at-all")
    with reached(sshd, become_method="su", sudo_password="hunter2") as host:
        error = failing(host)
    assert (error.reason, "ansible_become_method `su`" in error.message) == ("KB_SUDO", True)
