"""Host key verification: known_hosts files, pinned keys, revoked keys and aliases."""

from __future__ import annotations

import contextlib
import shlex
import subprocess
from pathlib import Path

import pytest

from kubeboot.host.ssh import host_keys
from kubeboot.host.ssh.connection import Connection
from kubeboot.host.ssh.errors import UnknownHostKey
from kubeboot.host.ssh.host import SshHost
from kubeboot.host.ssh.host_keys import HostKeys
from kubeboot.host.ssh.login import Login
from kubeboot.inventory.model import parse_host_key
from tests.fakes.ssh_machine import PATIENT, failing, host_key, reached
from tests.fakes.sshd import Sshd

pytestmark = [pytest.mark.ssh, pytest.mark.slow]


def test_an_unknown_host_key_is_refused_with_its_fingerprint(sshd: Sshd) -> None:
    (sshd.folder / "known_hosts").write_text("")
    with reached(sshd) as host:
        error = failing(host)
    assert error.reason == "KB_HOST_KEY"
    assert "ssh-ed25519 SHA256:" in str(error)


def test_the_line_in_an_unknown_key_error_makes_the_host_known(sshd: Sshd, tmp_path: Path) -> None:
    (sshd.folder / "known_hosts").write_text("")
    file = tmp_path / "state" / "known_hosts"
    with reached(sshd) as host:
        error = failing(host)
    assert isinstance(error, UnknownHostKey)
    assert error.known_hosts_name == f"[127.0.0.1]:{sshd.port}"
    host_keys.remember_host_key(file, error.line)
    with reached(sshd, known_hosts=(file,)) as host:
        assert host.read("/etc/hostname")
    shown = subprocess.run(
        ["ssh-keygen", "-lf", sshd.folder / "host_key.pub"], capture_output=True, text=True
    )
    assert error.fingerprint.split()[1] in shown.stdout


def test_a_changed_host_key_is_refused_even_with_accept_any(sshd: Sshd) -> None:
    (sshd.folder / "known_hosts").write_text(f"[127.0.0.1]:{sshd.port} {other_key(sshd)}\n")
    with reached(sshd, host_keys=HostKeys((sshd.folder / "known_hosts",), accept_any=True)) as host:
        error = failing(host)
    assert error.reason == "KB_HOST_KEY"
    assert str(error).count("SHA256:") == 2


def test_a_changed_host_key_is_reported_with_the_command_that_removes_the_old_one(sshd: Sshd) -> None:
    file = sshd.folder / "known_hosts"
    file.write_text(f"[127.0.0.1]:{sshd.port} {other_key(sshd)}\n")
    with reached(sshd, host_keys=HostKeys((sshd.folder / "none", file))) as host:
        error = failing(host)
        command = str(error.hint).partition("old key: ")[2]
        assert command == f"ssh-keygen -R '[127.0.0.1]:{sshd.port}' -f {file}"
        subprocess.run(shlex.split(command), check=True, capture_output=True)
        assert isinstance(failing(host), UnknownHostKey)


def test_a_key_that_changes_during_a_run_is_refused_even_with_accept_any(sshd: Sshd) -> None:
    with reached(sshd, host_keys=HostKeys(accept_any=True)) as host:
        assert host.read("/etc/hostname")
        sshd.stop()
        sshd.make_key("host_key")
        sshd.start()
        assert failing(host).reason == "KB_HOST_KEY"


@pytest.mark.parametrize("listed", ["", "[127.0.0.1]:{port} {key}\n"])
@pytest.mark.parametrize("names", ["[127.0.0.1]:{port}", "*", "other,[127.*]:?*"])
def test_a_revoked_key_is_refused_even_if_it_is_also_known_or_pinned(
    sshd: Sshd, names: str, listed: str
) -> None:
    values = {"port": sshd.port, "key": (sshd.folder / "host_key.pub").read_text().rpartition(" ")[0]}
    known = f"@revoked {names} {{key}}\n{listed}".format(**values)
    (sshd.folder / "known_hosts").write_text(known)
    for pins in ((), (values["key"],)):
        with reached(sshd, pins=pins) as host:
            error = failing(host)
        assert not isinstance(error, UnknownHostKey)
        assert (error.reason, "@revoked" in str(error), "-R" in str(error.hint)) == (
            "KB_HOST_KEY",
            True,
            False,
        )


def other_key(sshd: Sshd) -> str:
    """Return a public key that is not the server's."""
    sshd.make_key("other_key")
    return " ".join((sshd.folder / "other_key.pub").read_text().split()[:2])


@pytest.mark.parametrize("how", ["key", "fingerprint"])
def test_a_pinned_key_is_the_only_accepted_key(sshd: Sshd, how: str) -> None:
    mine = (sshd.folder / "host_key.pub").read_text()
    (sshd.folder / "known_hosts").write_text("")
    with reached(sshd, pins=(_pin(mine, how),)) as host:
        assert host.read("/etc/hostname")
    sshd.know()
    with reached(sshd, pins=(_pin(other_key(sshd), how),)) as host:
        error = failing(host)
    assert error.reason == "KB_HOST_KEY"
    assert str(error).count("SHA256:") == 2
    assert "update its pinned key" in str(error.hint)


def test_a_pinned_key_is_enforced_even_if_host_key_checking_is_off(sshd: Sshd) -> None:
    with reached(sshd, host_keys=HostKeys(accept_any=True), pins=(other_key(sshd),)) as host:
        assert failing(host).reason == "KB_HOST_KEY"


def test_keys_stored_in_the_cluster_apply_only_to_hosts_missing_from_known_hosts(sshd: Sshd) -> None:
    name, mine, other = f"[127.0.0.1]:{sshd.port}", host_key(sshd), other_key(sshd)
    with reached(sshd, cluster_keys={name: (other,)}) as host:
        assert host.read("/etc/hostname")
    (sshd.folder / "known_hosts").write_text("")
    with reached(sshd, cluster_keys={name: ("sk-new@example AAAA", mine)}) as host:
        assert host.read("/etc/hostname")
        assert host.connection.verified_keys == (f"{name} {mine}",)
    with reached(sshd, cluster_keys={name: (other,)}) as host:
        error = failing(host)
    assert not isinstance(error, UnknownHostKey) and str(error).count("SHA256:") == 2
    with reached(sshd, cluster_keys={"[127.0.0.1]:1": (mine,)}) as host:
        assert isinstance(failing(host), UnknownHostKey)


def test_a_key_accepted_without_a_check_is_not_listed_as_verified(sshd: Sshd) -> None:
    with reached(sshd, host_keys=HostKeys(accept_any=True)) as host:
        assert host.connection.verified_keys == ()
        assert host.connection.host_keys() and host.connection.verified_keys == ()


def _pin(text: str, how: str) -> str:
    key = host_keys.public_key(text)
    return parse_host_key(text if how == "key" else host_keys.fingerprint(key))


def test_a_host_key_is_looked_up_by_its_hostkeyalias(sshd: Sshd) -> None:
    key = " ".join((sshd.folder / "host_key.pub").read_text().split()[:2])
    (sshd.folder / "known_hosts").write_text(f"vm-17 {key}\n")
    config = f"{sshd.ssh_config}  HostKeyAlias vm-17\n"
    with contextlib.closing(SshHost(Connection(Login(sshd.name, config, deadlines=PATIENT)))) as host:
        assert host.read("/etc/hostname")


def test_a_new_host_key_is_remembered_under_its_hostkeyalias(sshd: Sshd, tmp_path: Path) -> None:
    (sshd.folder / "known_hosts").write_text("")
    config, file = f"{sshd.ssh_config}  HostKeyAlias vm-17\n", tmp_path / "known_hosts"
    login = Login(sshd.name, config, deadlines=PATIENT, known_hosts=(file,))
    error = failing(SshHost(Connection(login)))
    assert isinstance(error, UnknownHostKey)
    host_keys.remember_host_key(file, error.line)
    with Connection(login) as connection:
        assert connection.host_keys() == (error.line,)


def known(sshd: Sshd, text: str, *options: str) -> SshHost:
    """Return a host that connects to the name `localhost`, with `text` as its known_hosts file."""
    (sshd.folder / "known_hosts").write_text(text.format(port=sshd.port, key=host_key(sshd)))
    config = sshd.ssh_config.replace("HostName 127.0.0.1", "HostName LocalHost\n  AddressFamily inet")
    more = "".join(f"  {option.format(folder=sshd.folder)}\n" for option in options)
    return SshHost(Connection(Login(sshd.name, config + more, deadlines=PATIENT)))


@pytest.mark.parametrize(
    "text",
    [
        "[LOCALhost]:{port}  {key}\n",
        "[local*]:*,!other {key}\n",
        "localhost {key}\n",
        "[localhost]:{port} {other}\n[localhost]:{port} {key}\n",
        "[localhost]:{port} {key}\n[localhost]:{port} {other}\n",
    ],
)
def test_known_hosts_entries_match_as_they_do_in_ssh(sshd: Sshd, text: str) -> None:
    with contextlib.closing(known(sshd, text.replace("{other}", other_key(sshd)))) as host:
        assert host.read("/etc/hostname")


@pytest.mark.parametrize("text", ["!localhost,[*]:* {key}\n", "![local*,[*]:* {key}\n", "local {key}\n"])
def test_a_host_is_unknown_unless_a_known_hosts_pattern_matches_it(sshd: Sshd, text: str) -> None:
    with contextlib.closing(known(sshd, text)) as host:
        fits = text.startswith("!localhost")
        assert host.read("/etc/hostname") if fits else isinstance(failing(host), UnknownHostKey)


def test_the_known_key_type_is_requested_first(sshd: Sshd) -> None:
    """The server has two keys, and the known key is not of the type that is preferred by default."""
    keys = {}
    for kind in ("ecdsa", "rsa"):
        make = ["ssh-keygen", "-q", "-t", kind, "-N", "", "-f", sshd.folder / kind]
        subprocess.run(make, check=True)
        keys[kind] = " ".join((sshd.folder / f"{kind}.pub").read_text().split()[:2])
    sshd.stop()
    config = sshd.folder / "sshd_config"
    config.write_text(f"HostKey {sshd.folder}/ecdsa\n{config.read_text()}")
    sshd.start()
    text = f"[localhost]:{{port}} {keys['rsa']}\n[localhost]:{{port}} {keys['ecdsa']}\n"
    with contextlib.closing(known(sshd, text)) as host:
        assert host.read("/etc/hostname")


@pytest.mark.parametrize(
    ("principal", "valid"), [("localhost", "+1d"), ("other", "+1d"), ("localhost", "expired")]
)
def test_a_host_certificate_from_a_trusted_ca_needs_the_right_principal_and_dates(
    sshd: Sshd, principal: str, valid: str
) -> None:
    sshd.make_key("authority")
    folder = sshd.folder
    when = "20200101:20200102" if valid == "expired" else valid
    sign = ["ssh-keygen", "-q", "-h", "-s", folder / "authority", "-I", "x", "-n", principal, "-V", when]
    subprocess.run([*sign, folder / "host_key.pub"], check=True)
    sshd.stop()
    config = folder / "sshd_config"
    config.write_text(f"{config.read_text()}HostCertificate {folder}/host_key-cert.pub\n")
    sshd.start()
    authority = " ".join((folder / "authority.pub").read_text().split()[:2])
    with contextlib.closing(known(sshd, f"@cert-authority * {authority}\n")) as host:
        if (principal, valid) == ("localhost", "+1d"):
            assert host.read("/etc/hostname")
        else:
            assert isinstance(failing(host), UnknownHostKey)


@pytest.mark.parametrize("kind", ["list", "krl"])
def test_a_key_in_revokedhostkeys_is_refused(sshd: Sshd, kind: str) -> None:
    revoked = sshd.folder / "revoked"
    if kind == "krl":
        subprocess.run(["ssh-keygen", "-q", "-k", "-f", revoked, sshd.folder / "host_key.pub"], check=True)
    else:
        revoked.write_text((sshd.folder / "host_key.pub").read_text())
    with contextlib.closing(
        known(sshd, "[localhost]:{port} {key}\n", "RevokedHostKeys {folder}/revoked")
    ) as host:
        assert "revoked" in str(failing(host))


def test_globalknownhostsfile_and_knownhostscommand_are_used(sshd: Sshd) -> None:
    (sshd.folder / "all hosts").write_text(f"[localhost]:{sshd.port} {host_key(sshd)}\n")
    for option in (
        'GlobalKnownHostsFile "{folder}/all hosts"',
        'KnownHostsCommand /bin/cat "{folder}/all hosts"',
    ):
        with contextlib.closing(known(sshd, "", option)) as host:
            assert host.read("/etc/hostname")


def test_a_new_key_is_saved_if_ssh_config_has_accept_new(sshd: Sshd) -> None:
    with contextlib.closing(known(sshd, "")) as host:
        assert isinstance(failing(host), UnknownHostKey)
    (sshd.folder / "known_hosts").write_text("")
    config = sshd.ssh_config.replace("StrictHostKeyChecking yes", "StrictHostKeyChecking accept-new")
    with contextlib.closing(SshHost(Connection(Login(sshd.name, config, deadlines=PATIENT)))) as host:
        assert host.read("/etc/hostname") and host.connection.verified_keys == ()
    assert host_key(sshd) in (sshd.folder / "known_hosts").read_text()
