"""Values of inventory variables that only Ansible can evaluate: templates, vaults, ansible.cfg.

`ansible-inventory` lists variables as they are written. One call of `ansible` evaluates templates and vaulted
values, for all machines, on this workstation.
"""

from __future__ import annotations

import itertools
import json
import os
import re
import stat
import subprocess
import tempfile
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from kubeboot.base import installation, programs
from kubeboot.base.quoting import arg
from kubeboot.inventory import ansible_limits, ansible_programs

_TEMPLATE = re.compile(r"\{\{|\{%|\{#")
_MARKS = frozenset({"__ansible_vault", "__ansible_unsafe"})
_SSH = {"plugin_type": "connection", "plugin_name": "ssh"}
_SUDO = {"plugin_type": "become", "plugin_name": "sudo"}
_SETTINGS: Mapping[str, tuple[str, Mapping[str, str]]] = {
    "ansible_connection": ("DEFAULT_TRANSPORT", {}),
    "ansible_user": ("remote_user", _SSH),
    "ansible_port": ("port", _SSH),
    "ansible_private_key_file": ("private_key_file", _SSH),
    "ansible_host_key_checking": ("host_key_checking", _SSH),
    "ansible_ssh_args": ("ssh_args", _SSH),
    "ansible_ssh_common_args": ("ssh_common_args", _SSH),
    "ansible_ssh_extra_args": ("ssh_extra_args", _SSH),
    "ansible_become_method": ("DEFAULT_BECOME_METHOD", {}),
    "ansible_become_exe": ("become_exe", _SUDO),
}
"""Options of ansible.cfg with their plugins, by the variable that overrides them."""
_ENVIRONMENT_VARIABLE = re.compile(
    r"ANSIBLE_(REMOTE_(USER|PORT)|PRIVATE_KEY_FILE|(SSH_)?HOST_KEY_CHECKING|SSH_(COMMON_|EXTRA_)?ARGS"
    r"|BECOME_(METHOD|EXE)|SUDO_EXE|TRANSPORT)"
)
_CONFIG_FILES = ("ansible.cfg", "~/.ansible.cfg", "/etc/ansible/ansible.cfg")
_EVALUATOR = "kubeboot-workstation"
_EVALUATOR_VARIABLES = {
    **dict.fromkeys(("ansible_user", "ansible_ssh_user", "ansible_port", "ansible_ssh_port")),
    **dict.fromkeys(("ansible_password", "ansible_ssh_pass", "ansible_ssh_password")),
    **dict.fromkeys(("ansible_private_key_file", "ansible_ssh_private_key_file")),
    **dict.fromkeys(("ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args")),
    **dict.fromkeys(("ansible_become_password", "ansible_become_pass", "ansible_become_exe")),
    **dict.fromkeys(("ansible_become_user", "ansible_become_flags", "ansible_ssh_host")),
    "ansible_host": "localhost",
    "ansible_connection": "local",
    "ansible_become": False,
    "ansible_become_method": "sudo",
}
"""These values override variables of the group `all`, which may be invalid."""
QUIET_ENVIRONMENT = {
    **ansible_programs.ENVIRONMENT,
    "ANSIBLE_VERBOSITY": "0",
    "ANSIBLE_DEBUG": "0",
    "ANSIBLE_LOG_PATH": os.devnull,
    "ANSIBLE_ASK_PASS": "False",
    "ANSIBLE_BECOME_ASK_PASS": "False",
}
"""An environment in which Ansible prints only its result, logs nothing and asks for no password."""


class Evaluated(str):
    """Text that Ansible has already evaluated, so braces in it are literal."""

    __slots__ = ()


def is_template(value: object) -> bool:
    """Return whether the value contains a template or vaulted text that is not evaluated yet."""
    if isinstance(value, str):
        return not isinstance(value, Evaluated) and _TEMPLATE.search(value) is not None
    if isinstance(value, Mapping):
        return not _MARKS.isdisjoint(value) or any(map(is_template, value.values()))
    return isinstance(value, list) and any(map(is_template, value))


def is_configured() -> bool:
    """Return whether ansible.cfg or the environment may have connection settings."""
    config = os.environ.get("ANSIBLE_CONFIG")
    files = (config,) if config else _CONFIG_FILES
    return any(map(_ENVIRONMENT_VARIABLE.fullmatch, os.environ)) or any(
        Path(f).expanduser().exists() for f in files
    )


def config_variables(directory: Path) -> dict[str, str]:
    """Return the variables that make Ansible use this directory's ansible.cfg when it starts in `directory`.

    An ansible.cfg in `directory` takes precedence. As in Ansible, one in a world-writable directory is
    ignored.
    """
    config = Path("ansible.cfg").absolute()
    if "ANSIBLE_CONFIG" in os.environ or (directory / "ansible.cfg").exists() or not config.exists():
        return {}
    return {} if config.parent.stat().st_mode & stat.S_IWOTH else {"ANSIBLE_CONFIG": str(config)}


def evaluate(
    tool: str,
    path: Path,
    variables_by_host: Mapping[str, Mapping[str, Any]],
    optional: Collection[str] = (),
    more_sources: Sequence[str] = (),
) -> dict[str, dict[str, Any]]:
    """Return the variables with evaluated values. Raise ValueError for those that cannot be evaluated.

    `tool` is the path of `ansible-inventory`. `optional` variables without a value stay as they are written.
    """
    raw = {
        host: [name for name, value in values.items() if is_template(value)]
        for host, values in variables_by_host.items()
    }
    raw = {host: names for host, names in raw.items() if names}
    if not raw and not is_configured():
        return {host: dict(variables) for host, variables in variables_by_host.items()}
    reply = _ask(ansible_programs.beside(tool, "ansible"), path, raw, more_sources)
    failures = {host: dict(reply["failures"].get(host, {})) for host in raw}
    for host, name in ((host, name) for host, names in raw.items() for name in names):
        value = reply["values"].get(host, {}).get(name)
        if _has_template_left(variables_by_host[host][name], value):
            failures[host][name] = ""
        if name in optional and failures[host].pop(name, None) is not None:
            reply["values"].get(host, {}).pop(name, None)
    if lines := tuple(_describe(failures, path)):
        raise ValueError("\n".join(lines))
    settings = {name: value for name, value in reply["settings"].items() if value not in (None, "")}
    return {
        host: {**settings, **variables, **_evaluated(reply["values"].get(host, {}))}
        for host, variables in variables_by_host.items()
    }


def _has_template_left(written: object, value: object) -> bool:
    """Detect a template with an undefined variable, which ansible-core 2.18 and earlier return unchanged."""
    if isinstance(written, Mapping) and isinstance(value, Mapping):
        return any(_has_template_left(item, value.get(key)) for key, item in written.items())
    if isinstance(written, list) and isinstance(value, list):
        return any(map(_has_template_left, written, value))
    return is_template(written) and written == value


def _evaluated(value: Any) -> Any:  # noqa: ANN401 - of any type
    if isinstance(value, dict):
        return {name: _evaluated(item) for name, item in value.items()}
    if isinstance(value, list):
        return [_evaluated(item) for item in value]
    return Evaluated(value) if isinstance(value, str) else value


def _ask(
    tool: str, path: Path, variables: Mapping[str, list[str]], more_sources: Sequence[str]
) -> Mapping[str, Any]:
    """Run `ansible_lookup` and return its reply. No value is put in an argument, a file or the output."""
    with tempfile.TemporaryDirectory(prefix="kubeboot-inventory-") as folder:
        plugin = Path(folder, "ansible_collections/kubeboot/inventory/plugins/lookup/values.py")
        plugin.parent.mkdir(parents=True)
        plugin.write_bytes(installation.read(installation.PACKAGE / "inventory/ansible_lookup.py"))
        request, hosts = Path(folder, "request.json"), Path(folder, "hosts.json")
        request.write_text(json.dumps({"variables": variables, "settings": _SETTINGS}), encoding="utf-8")
        hosts.write_text(json.dumps({"all": {"hosts": {_EVALUATOR: _EVALUATOR_VARIABLES}}}), encoding="utf-8")
        read_end, write_end = os.pipe()
        with os.fdopen(read_end, "rb") as pipe:
            lookup = f"lookup('kubeboot.inventory.values', '{request}', {write_end})"
            sources = (f"--inventory={source}" for source in (path.absolute(), *more_sources, hosts))
            argv = (tool, _EVALUATOR, *sources, "-m", "debug")
            try:
                process = subprocess.Popen(
                    (*argv, "-a", f"msg={{{{ {lookup} }}}}"),
                    env=_environment(folder),
                    pass_fds=(write_end,),
                    stdin=subprocess.DEVNULL,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                )
            finally:
                os.close(write_end)
            with programs.enforced("Ansible", process, ansible_limits.MAX_SECONDS):
                data = pipe.read()
    if not data:
        raise ValueError(
            f"variables cannot be evaluated: `ansible all -i {arg(path, own=True)} -c local -m debug` fails"
        )
    reply: Mapping[str, Any] = json.loads(data)
    return reply


def _environment(folder: str) -> dict[str, str]:
    """Add the plugin to PYTHONPATH, where Ansible finds collections regardless of ansible.cfg."""
    modules = os.pathsep.join(filter(None, (folder, os.environ.get("PYTHONPATH"))))
    return {**os.environ, **QUIET_ENVIRONMENT, "PYTHONPATH": modules, "ANSIBLE_STRATEGY": "linear"}


def _describe(failures: Mapping[str, Mapping[str, str]], path: Path) -> Iterator[str]:
    """Yield a line for each variable and reason. Ansible's message is omitted: it may contain the value."""
    hosts: dict[tuple[str, str], list[str]] = {}
    for host, messages in failures.items():
        for name, message in messages.items():
            hosts.setdefault((name, _reason(message)), []).append(host)
    for (name, reason), names in hosts.items():
        places = ", ".join(_find(name, path)) or "its definition was not found"
        first = ", ".join(names[:3]) + (f" and {len(names) - 3} more" if len(names) > 3 else "")
        yield f"{first}: {name} {reason} ({places})"


def _reason(message: str) -> str:
    if re.search(r"vault|decrypt", message, re.IGNORECASE):
        return "is encrypted with Ansible Vault: set ANSIBLE_VAULT_PASSWORD_FILE"
    undefined = re.search(r"'([A-Za-z_]\w*)' is undefined", message)
    if undefined:
        return f"is a template that uses the undefined variable {undefined[1]}"
    return "is a template that Ansible cannot evaluate"


def _find(variable: str, path: Path) -> Iterable[str]:
    """Return the first three places where the inventory sets a variable, as `FILE:LINE`."""
    home = path if path.is_dir() else path.parent
    files = [path] if path.is_file() else [file for file in home.iterdir() if file.is_file()]
    for folder in ("group_vars", "host_vars"):
        files += [file for file in home.joinpath(folder).rglob("*") if file.is_file()]
    assignment = re.compile(rf"(?<!\w){re.escape(variable)}[\"']?\s*[=:]")
    places = (
        f"{file.relative_to(home)}:{number}"
        for file in sorted(files)
        for number, line in enumerate(file.read_text(encoding="utf-8", errors="replace").splitlines(), 1)
        if assignment.search(line)
    )
    return tuple(itertools.islice(places, 3))
