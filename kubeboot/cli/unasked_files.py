"""A Cluster file that the user has not named may have only listed settings if others can change it.

It is not refused as a whole, because the shared folders of Vagrant and WSL show every file as writable by
all, including the one that `up` has saved.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING

import click
from click.core import ParameterSource

from kubeboot.base import errors, ownership
from kubeboot.base.quoting import arg

if TYPE_CHECKING:
    from kubeboot.config.harmless_settings import Path, Setting
    from kubeboot.config.loader import Read

_BUNDLE = ("artifacts", "bundle")
_SOURCES = frozenset({_BUNDLE, ("artifacts", "bundleKeyFile"), ("artifacts", "imageRepository")})
"""`up` saves these from its flags. They choose the machines' programs, and a bundle may also have a Helm."""
_SSH_OPTIONS = ("hosts", "ssh", "options")
_WORDS = r"[\w+^~/][\w.,@+^~/%:-]*"
"""No shell syntax, because the user's own ProxyCommand may pass a value to a shell."""
_SSH_VALUES: Mapping[str, str] = {
    **dict.fromkeys(
        """
        addressfamily batchmode certificatefile checkhostip ciphers compression connectionattempts
        connecttimeout hostkeyalgorithms hostkeyalias hostname identitiesonly identityfile
        kbdinteractiveauthentication kexalgorithms loglevel macs passwordauthentication port
        preferredauthentications pubkeyacceptedalgorithms pubkeyacceptedkeytypes pubkeyauthentication
        serveralivecountmax serveraliveinterval stricthostkeychecking tcpkeepalive user
        """.split(),  # noqa: SIM905
        _WORDS,
    ),
    **dict.fromkeys(("proxycommand", "proxyjump", "controlpath"), "none"),
    **dict.fromkeys(("forwardagent", "controlmaster"), "no"),
    "userknownhostsfile": "/dev/null",
}
"""The SSH options that start no program and write no file, each with the values for which that holds."""
_QUANTITY = re.compile(r"True|False|(\d+(\.\d+)?([smhdwy%]|[KMGT]i?)?){1,3}")
_ADDRESSES = re.compile(r"[\da-f.:/-]+")
_DIRECTORY = re.compile(r"(/\w[\w.-]*)+")
_COMMAND = re.compile(r"^hooks|command$|bundle$|healthCheck$", re.IGNORECASE)


def require_harmless(path: str, read: Read) -> None:
    """Raise ConfigInvalid if others can change the file, and it has other settings. `read` keeps the text.

    Each document counts on its own, because a command may ignore the one that overrides it.
    """
    if (opening := ownership.find_other_writer(path)) is None:
        return
    from kubeboot.config import harmless_settings, loader, yaml_document

    documents = [each for name, text, _ in read(path) for each in yaml_document.parse(text, name)[0]]
    found = [setting for each in documents for setting in harmless_settings.settings(each.data)]
    # The file in /etc describes this computer, so the machines' programs would run here.
    sources = frozenset() if path == str(loader.DEFAULT_FILE) else _SOURCES
    if refused := [each.path for each in found if not (each.path in sources or is_harmless(each))]:
        raise _refusal(path, refused, opening)
    if any(each.path == _BUNDLE for each in found):
        is_needed = any(each[:2] == (("networking", "podNetwork"), "cilium") for each in found)
        _refuse_helm(_refusal(path, [_BUNDLE], opening), is_needed=is_needed)


def is_harmless(setting: Setting) -> bool:
    """Return whether a value is known to run no program."""
    from kubeboot.config import harmless_settings, schema
    from kubeboot.inventory import model

    path, text = setting.path, str(setting.value)
    if path[:1] == ("ssh",):
        path = ("hosts", *path)
    if path[:-1] == _SSH_OPTIONS:
        values = _SSH_VALUES.get(path[-1].lower())
        return bool(values and re.fullmatch(values, text))
    by_value: Mapping[Path, Callable[[str], object]] = {
        ("etcd", "dataDir"): _DIRECTORY.fullmatch,
        ("addons", "metallb", "addresses"): _ADDRESSES.fullmatch,
        ("kind",): schema.KIND.__eq__,
        ("etcd", "snapshots", "command"): "".__eq__,
        ("addons", "cilium", "version"): model.is_host,
        ("hosts", "name"): model.is_host,
        ("hosts", "address"): model.is_host,
        ("hosts", "ssh", "host"): model.is_host,
        ("hosts", "ssh", "user"): model.is_user,
        ("hosts", "ssh", "jump"): model.is_jump,
        ("hosts", "ssh", "keyFile"): model.is_line,
        ("hosts", "ssh", "local"): "False".__eq__,
    }
    if path in by_value:
        return bool(by_value[path](text))
    if path[:1] in (("kubelet",), ("kubeProxy",)) or (path[:1] == ("addons",) and len(path) == 3):
        return len(text) < 20 and _QUANTITY.fullmatch(text) is not None
    return harmless_settings.is_listed(path, harmless_settings.INERT)


def _refuse_helm(refusal: errors.ConfigInvalid, *, is_needed: bool) -> None:
    """Keep the bundle's Helm from running. The cluster may have Cilium although the file does not say so."""
    from kubeboot.artifacts import tools

    ctx = click.get_current_context(silent=True)
    if ctx and ctx.get_parameter_source("bundle") is ParameterSource.COMMANDLINE:
        return
    if is_needed and not tools.find_helm():
        raise refusal
    if ctx:
        ctx.with_resource(tools.only_installed_helm(refusal))


def _refusal(path: str, fields: Iterable[Path], opening: ownership.OtherWriter) -> errors.ConfigInvalid:
    names = dict.fromkeys(".".join(each).removeprefix("hosts.") for each in fields)
    what = "would run a command" if any(map(_COMMAND.search, names)) else "has settings that need trust"
    return errors.ConfigInvalid(
        f"{path} {what} ({', '.join(names)}), but {opening.why}; nothing was changed",
        hint=f"check the file, and run `{opening.fix}`; or, if you trust it as it is, name it with "
        f"--config {arg(path, own=True)}",
    )
