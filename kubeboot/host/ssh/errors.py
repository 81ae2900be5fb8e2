"""Errors and hints for failed SSH logins: host keys, encrypted keys, sudo and the network."""

from __future__ import annotations

import socket

import paramiko

from kubeboot.base import errors
from kubeboot.host.ssh import host_keys
from kubeboot.host.ssh.hop import Hop, hops
from kubeboot.host.ssh.identities import Refused


def explain(err: BaseException, name: str, connection: Hop) -> errors.Unreachable:
    """Return the error for a failed login, with a hint."""
    address = address_of(connection)
    error_type = _actual_type(err)
    if isinstance(err, host_keys.UnknownKey):
        shown = host_keys.fingerprint(err.key)
        return unknown_host_key(name, err.name, shown, host_keys.known_hosts_line(err.name, err.key))
    if isinstance(err, host_keys.RevokedKey):
        return _revoked_key_error(err, name, connection)
    if isinstance(err, (host_keys.ChangedKey, paramiko.BadHostKeyException)):
        return _changed_key_error(err, name, connection)
    if isinstance(err, Refused) and err.locked:
        return locked_key(name, err.locked, refused=connection.identities.passphrase is not None)
    if isinstance(err, Refused) and err.token:
        return _hardware_key_error(err.token, name, address)
    if complaint := next((hop.complaint for hop in hops(connection) if hop.complaint), ""):
        return _proxy_error(complaint, name, address)
    for failure_type, (reason, message, hint) in _FAILURES.items():
        if issubclass(error_type, failure_type):
            text = message.format(at=address, err=describe(err))
            return errors.Unreachable(f"{name}: {text}", hint=hint, reason=reason, host=name)
    raise err


def address_of(connection: Hop) -> str:
    """user@host:port."""
    host = f"[{connection.host}]" if ":" in connection.host else connection.host
    return f"{connection.user}@{host}:{connection.port}"


def describe(err: BaseException) -> str:
    """Return an error's message, or one message per address if several addresses were tried."""
    if isinstance(err, paramiko.ssh_exception.NoValidConnectionsError):
        return ", ".join(dict.fromkeys(describe(error) for error in err.errors.values()))
    if isinstance(err, OSError) and err.strerror:
        return err.strerror.lower()
    return str(err) or type(err).__name__


def _actual_type(err: BaseException) -> type[BaseException]:
    """Return the type of a failure. paramiko's messages are sometimes more exact than its classes."""
    return next(
        (error_type for message, error_type in _MISCLASSIFIED.items() if message in str(err)), type(err)
    )


def is_temporary(err: BaseException, *, was_reached: bool) -> bool:
    """Return whether a retry may succeed. `was_reached`: the machine was up before, and may be booting."""
    if isinstance(err, _KEYS):
        return False
    if was_reached:
        return True
    return not issubclass(_actual_type(err), _PERMANENT) and issubclass(_actual_type(err), _TEMPORARY)


def is_refusal(err: BaseException) -> bool:
    """Return whether no connection could be opened, as happens while a machine boots."""
    if isinstance(err, paramiko.ChannelException):
        return err.code == paramiko.common.OPEN_FAILED_CONNECT_FAILED
    return isinstance(err, ConnectionRefusedError | paramiko.ssh_exception.NoValidConnectionsError)


def is_silence(err: BaseException) -> bool:
    """Return whether nothing has answered, as happens with a machine that is switched off."""
    return issubclass(_actual_type(err), TimeoutError)


def _revoked_key_error(err: host_keys.RevokedKey, name: str, connection: Hop) -> errors.Unreachable:
    fingerprint, address = host_keys.fingerprint(err.key), address_of(connection)
    return errors.Unreachable(
        f"{name}: {address} presents the host key {fingerprint}, which a known-hosts file marks as @revoked",
        hint="do not trust any machine that holds this key; generate a new host key on the machine "
        "(`ssh-keygen -t ed25519 -f /etc/ssh/ssh_host_ed25519_key`), and restart its sshd",
        reason="KB_HOST_KEY",
        host=name,
    )


def _changed_key_error(
    err: host_keys.ChangedKey | paramiko.BadHostKeyException, name: str, connection: Hop
) -> errors.Unreachable:
    """Return the error for a changed host key, which no policy accepts."""
    expected = err.known if isinstance(err, host_keys.ChangedKey) else host_keys.fingerprint(err.expected_key)
    fingerprint, address = host_keys.fingerprint(err.key), address_of(connection)
    replacing = (
        getattr(err, "replacing", "") or "connect again"
    )  # another key than a moment ago, and none is known
    return errors.Unreachable(
        f"{name}: {address} presents the host key {fingerprint}, but its known host key is {expected}",
        hint=f"someone may be intercepting the connection; if the machine was reinstalled, {replacing}",
        reason="KB_HOST_KEY",
        host=name,
    )


def _hardware_key_error(token: str, name: str, address: str) -> errors.Unreachable:
    return errors.Unreachable(
        f"{name}: {address} refuses the login, and kubeboot can use {token} only through ssh-agent",
        hint="add the key to ssh-agent: `ssh-add FILE` for a security key, `ssh-add -s MODULE` for PKCS#11",
        reason="KB_AUTH",
        host=name,
    )


def _proxy_error(complaint: str, name: str, address: str) -> errors.Unreachable:
    return errors.Unreachable(
        f"{name}: {address} cannot be reached through its ProxyCommand, which printed: {complaint}",
        hint="test the ProxyCommand by running `ssh` to the same host",
        reason="KB_UNREACHABLE",
        host=name,
    )


_MISCLASSIFIED: dict[str, type[BaseException]] = {
    "saw EOF": EOFError,
    "No existing session": EOFError,
    "No authentication methods": paramiko.AuthenticationException,
    "Invalid key": paramiko.AuthenticationException,
    "Timeout opening channel": TimeoutError,
}
"""Messages of paramiko for another type of failure than their class."""

_KEYS = (host_keys.UnknownKey, host_keys.RevokedKey, host_keys.ChangedKey, paramiko.BadHostKeyException)
_TEMPORARY = (paramiko.SSHException, EOFError, ConnectionResetError, BrokenPipeError, TimeoutError)
_PERMANENT = (paramiko.AuthenticationException, paramiko.ChannelException)

_NETWORK_HINT = "check the address, the port and the firewalls, and that sshd is running on the machine"

_FAILURES: dict[type[BaseException], tuple[str, str, str]] = {
    paramiko.AuthenticationException: (
        "KB_AUTH",
        "{at} refuses the login: {err}",
        "check the user and the key; `ssh -v` shows which keys are tried",
    ),
    paramiko.ChannelException: (
        "KB_UNREACHABLE",
        "{at} cannot be reached through its jump host: {err}",
        "check that the jump host can reach this address, and that its sshd allows forwarding",
    ),
    socket.gaierror: (
        "KB_UNREACHABLE",
        "the host name in {at} cannot be resolved",
        "check the spelling, or specify an IP address",
    ),
    ConnectionError: ("KB_UNREACHABLE", "{at}: {err}", _NETWORK_HINT),
    TimeoutError: ("KB_UNREACHABLE", "{at} does not respond", _NETWORK_HINT),
    paramiko.SSHException: (
        "KB_UNREACHABLE",
        "{at}: {err}",
        "sshd may still be starting, or may be limiting concurrent logins (MaxStartups)",
    ),
    EOFError: ("KB_UNREACHABLE", "{at} closed the connection during login", _NETWORK_HINT),
    OSError: ("KB_UNREACHABLE", "{at}: {err}", _NETWORK_HINT),
}


# Failures that a person can resolve: an unknown host key, an encrypted key, a password for sudo.


class UnknownHostKey(errors.Unreachable):
    """The machine presents a host key that is not known."""

    reason = "KB_HOST_KEY"
    known_hosts_name = ""
    """The machine's name in known-hosts files."""
    fingerprint = ""
    line = ""
    """The entry of such a file for the key."""


class EncryptedKey(errors.Unreachable):
    """The private key `file` is encrypted. `refused`: the given passphrase does not decrypt it."""

    reason = "KB_AUTH"
    file = ""
    refused = False


class SudoPasswordNeeded(errors.Unreachable):
    """sudo needs the password of `user`. `refused`: it does not accept the given one."""

    reason = "KB_SUDO"
    user = ""
    refused = False


def unknown_host_key(name: str, known_as: str, fingerprint: str, line: str) -> UnknownHostKey:
    """Return the error for a machine whose host key is not known. Nothing is sent to it."""
    error = UnknownHostKey(
        f"{name}: {known_as} presents an unknown host key {fingerprint}",
        hint="verify the fingerprint on the machine (`ssh-keygen -lf /etc/ssh/ssh_host_*.pub`), then "
        "run the same command with --accept-new-host-keys, or pin the key as ssh.hostKey "
        "(with Ansible, kubeboot_host_key)",
        host=name,
    )
    error.known_hosts_name, error.fingerprint, error.line = known_as, fingerprint, line
    return error


def locked_key(name: str, file: str, *, refused: bool) -> EncryptedKey:
    """Return the error for an encrypted key. `refused`: there was a passphrase, but the wrong one."""
    problem = "cannot be decrypted with the given passphrase" if refused else "is encrypted"
    error = EncryptedKey(
        f"{name}: the private key {file} {problem}",
        hint="run the same command with --ask-key-passphrase, or load the key into ssh-agent",
        host=name,
    )
    error.file, error.refused = file, refused
    return error


def sudo_password(name: str, user: str, message: str, *, refused: bool) -> SudoPasswordNeeded:
    """Return the error for a missing or wrong password. `message` is that of sudo."""
    problem = f"sudo refuses the password of {user}" if refused else f"sudo needs the password of {user}"
    remedy = (
        "at a terminal; or give --ask-sudo-password the workers' password on one line, and the control "
        "planes' on the next"
        if refused
        else "with --ask-sudo-password"
    )
    error = SudoPasswordNeeded(
        f"{name}: {problem}: {message}",
        hint=f"run the same command {remedy}, or set ansible_become_password for this machine, "
        f"or let {user} run sudo without a password (NOPASSWD)",
        host=name,
    )
    error.user, error.refused = user, refused
    return error
