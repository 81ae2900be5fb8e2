"""Ansible inventories, read by Ansible itself: files (INI, YAML), directories with group_vars, scripts."""

from __future__ import annotations

import dataclasses
import getopt
import json
import os
import re
import shlex
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Executor, Future
from pathlib import Path
from typing import Any

from kubeboot.base import errors, programs, user_files
from kubeboot.base.quoting import arg
from kubeboot.config import syntax
from kubeboot.config.node import NODE_ROLES, Role
from kubeboot.config.spec import NodeOptions, Placement, Taint
from kubeboot.inventory import (
    ansible_limits,
    ansible_messages,
    ansible_programs,
    ansible_values,
    kubespray,
    kubespray_groups,
    kubespray_report,
    model,
    variable_types,
)
from kubeboot.inventory.ansible_programs import require_ansible as require_ansible
from kubeboot.inventory.ansible_programs import search_path as search_path
from kubeboot.inventory.ansible_values import is_template
from kubeboot.inventory.model import (
    Access,
    Inventory,
    Machine,
    inventory_error,
    parse_host_key,
    raise_for_problems,
    require_usable,
)

GROUPS: Mapping[str, Role] = {
    "kube_control_plane": "control_plane",
    "kube-master": "control_plane",
    "kube_master": "control_plane",
    "etcd": "etcd",
    "kube_node": "worker",
    "kube-node": "worker",
    "lb": "load_balancer",
}
"""The roles of kubespray's groups, including their older names. The group `lb` is specific to kubeboot."""
BASTION = "bastion"
"""kubespray's name for the SSH jump host and for its group."""
CLUSTER_VARIABLE = "kubeboot_cluster"
"""The variable with the content of a Cluster file."""
_SKIPPED = "kubeboot_skipped"
"""Added to a host's variables: the names of those that `_evaluate` has left out."""

Variables = Mapping[str, Any]
HostVariables = Mapping[str, Variables]


def read(path: Path) -> Inventory:
    """Read the inventory at a path. Raise ConfigInvalid (KB_INVENTORY, KB_ANSIBLE) if it cannot be used."""
    try:
        path.stat()
    except OSError as error:
        problem = "does not exist" if user_files.is_missing(path) else f"cannot be read: {error.strerror}"
        hint = "specify a file, a directory or a script with --inventory"
        raise inventory_error(str(path), problem, hint) from None
    if ansible_messages.is_configuration(path):
        hint = f"pass it with `--config {arg(path, own=True)}` instead of --inventory"
        raise inventory_error(str(path), "is a cluster configuration, not an Ansible inventory", hint)
    if oversized := "\n".join(ansible_limits.find_oversized(path)):
        raise inventory_error(str(path), "is too large", "fix the problems listed above", oversized)
    if misread := "\n".join(ansible_messages.find_misread(path)):
        raise inventory_error(str(path), "cannot be read", "correct these lines", misread)
    try:
        return require_usable(parse(_run_ansible_inventory(path), path))
    except programs.Stopped as error:
        hint = (
            "look for very large host ranges or variables, or a script that hangs; to save a slow inventory"
            f" as a file, run `ansible-inventory -i {arg(path, own=True)} --list --yaml --output FILE`"
        )
        raise inventory_error(str(path), f"cannot be read: {error}", hint) from None


def read_in_background(path: Path, executor: Executor) -> Future[Inventory]:
    """Run `read` in the background, while the caller imports the modules that it needs next."""
    return executor.submit(read, path)


def parse(listed: Mapping[str, Any], path: Path) -> Inventory:
    """Build the inventory from the output of `ansible-inventory --list`, with evaluated variables."""
    problems = list(_format_problems(listed))
    raise_for_problems(str(path), problems)
    groups, variables = _groups(listed), _host_variables(listed)
    folder = path if path.is_dir() else path.parent
    problems += _groups_as_hosts(groups, variables)
    machines: list[Machine] = []
    for name in _cluster_hosts(groups):
        roles = {role for group, role in GROUPS.items() if name in groups.get(group, ())}
        try:
            machines.append(parse_machine(name, roles, variables.get(name, {}), folder))
        except (ValueError, TypeError) as error:
            problems.append(f"{name}: {error}")
    try:
        cluster = _cluster_settings(variables)
        machines = list(_with_bastion(machines, groups, variables, folder))
    except ValueError as error:
        problems.append(str(error))
    raise_for_problems(str(path), problems)
    inventory = Inventory(
        str(path),
        tuple(machines),
        model.with_pools(kubespray_groups.complete(groups), machines),
        cluster,
        str(path.absolute()),
        added_to_groups=kubespray_groups.additions(groups),
        without_role=_without_role(groups),
    )
    return _with_kubespray(inventory, variables) if machines else inventory


def _groups_as_hosts(groups: Mapping[str, tuple[str, ...]], variables: HostVariables) -> Iterator[str]:
    """Report groups that Ansible took for hosts because `:children` is missing. Real hosts are accepted."""
    for group in GROUPS:
        for name in groups.get(group, ()):
            has_address = not variables.get(name, {}).keys().isdisjoint((*_HOST, *_ADDRESS))
            if groups.get(name) and name not in groups[name] and not has_address:
                yield (
                    f"{name} is a group, but {group} lists it as a host;"
                    f" write [{group}:children] above it, or `children:` in YAML"
                )


def _with_kubespray(inventory: Inventory, variables: HostVariables) -> Inventory:
    hosts = {machine.name: variables.get(machine.name, {}) for machine in inventory.machines}
    first = inventory.machines[0].name
    lines, defaults = kubespray_report.describe(hosts, first, USED)
    machines, ignored = [], dict.fromkeys(lines)
    for machine in inventory.machines:
        for name in hosts[machine.name].get(_SKIPPED, ()):
            ignored[f"{name} of k8s_cluster or another derived group: Ansible cannot evaluate it"] = None
        socket = ""
        try:
            socket = kubespray.cri_socket(hosts[machine.name])
        except ValueError as error:
            ignored[f"{error}: use node.criSocket"] = None
        machines.append(dataclasses.replace(machine, kubespray_cri_socket=socket))
    if inventory.groups.get("calico_rr"):
        ignored["the group calico_rr: configure route reflectors in Calico"] = None
    translated = kubespray.translate(hosts[first])
    return dataclasses.replace(
        inventory,
        machines=tuple(machines),
        kubespray=translated,
        ignored=tuple(ignored),
        ignored_defaults=defaults,
    )


def _groups(listed: Mapping[str, Any]) -> dict[str, tuple[str, ...]]:
    return {name: tuple(_members(listed, name)) for name in listed if name != "_meta"}


def _host_variables(listed: Mapping[str, Any]) -> HostVariables:
    variables: HostVariables = listed.get("_meta", {}).get("hostvars", {})
    return variables


def _cluster_hosts(groups: Mapping[str, tuple[str, ...]]) -> tuple[str, ...]:
    """Return the hosts of all groups that have a role."""
    return tuple(dict.fromkeys(host for group in GROUPS for host in groups.get(group, ())))


def _without_role(groups: Mapping[str, tuple[str, ...]]) -> dict[str, tuple[str, ...]]:
    """Return the other hosts with their groups, except for the jump host and Ansible's own machine."""
    used = {*_cluster_hosts(groups), _bastion(groups), "localhost"}
    hosts: dict[str, tuple[str, ...]] = {}
    for group, members in sorted(groups.items()):
        for host in dict.fromkeys(member for member in members if member not in used):
            hosts[host] = hosts.get(host, ()) + (() if group in ("all", "ungrouped") else (group,))
    return hosts


def _with_bastion(
    machines: Iterable[Machine], groups: Mapping[str, tuple[str, ...]], variables: HostVariables, folder: Path
) -> Iterator[Machine]:
    """Put the machines behind kubespray's jump host, except those that have their own ssh arguments."""
    name = _bastion(groups)
    bastion = access(name, variables.get(name, {}), folder) if name else None
    for machine in machines:
        is_direct = machine.name == name or "ansible_ssh_common_args" in variables.get(machine.name, {})
        yield machine if bastion is None or is_direct else _behind(machine, name, bastion)


def _bastion(groups: Mapping[str, tuple[str, ...]]) -> str:
    """Return the host named `bastion`, or the first host in the group of that name."""
    if any(BASTION in members for members in groups.values()):
        return BASTION
    return next(iter(groups.get(BASTION, ())), "")


def _format_problems(listed: Mapping[str, Any]) -> Iterator[str]:
    """Report violations of the inventory script format, because Ansible does not correct all of them."""
    for name, group in listed.items():
        if not isinstance(group, Mapping):
            yield f"{name}: the group is not a mapping"
        elif name != "_meta":
            lists = (key for key in ("hosts", "children") if not _is_list_of_names(group.get(key, [])))
            yield from (f"{name}: its {key} are not a list of names" for key in lists)
    meta = listed.get("_meta", {})
    variables = meta.get("hostvars", {}) if isinstance(meta, Mapping) else {}
    if not isinstance(variables, Mapping):
        yield "_meta: its hostvars are not a mapping"
    else:
        hosts = (name for name, values in variables.items() if not isinstance(values, Mapping))
        yield from (f"{name}: its variables are not a mapping" for name in hosts)


def _is_list_of_names(value: object) -> bool:
    return isinstance(value, list) and all(isinstance(name, str) for name in value)


def _members(listed: Mapping[str, Any], group: str) -> Iterable[str]:
    """Return the hosts of a group and of its child groups, each of which may have several parents."""
    hosts: dict[str, None] = {}
    visited: set[str] = set()
    waiting = [group]
    while waiting:
        name = waiting.pop()
        if name not in visited:
            visited.add(name)
            data = listed.get(name, {})
            hosts.update(dict.fromkeys(data.get("hosts", ())))
            waiting.extend(reversed(data.get("children", ())))
    return hosts


def _cluster_settings(variables: HostVariables) -> Mapping[str, Any]:
    """Return `kubeboot_cluster` of the first host that has it. The variable belongs in group_vars/all."""
    value = next(
        (values[CLUSTER_VARIABLE] for values in variables.values() if CLUSTER_VARIABLE in values), None
    )
    try:
        _require_evaluated(CLUSTER_VARIABLE, value)
        settings = variable_types.structure(value)
    except ValueError as error:
        raise ValueError(f"{CLUSTER_VARIABLE}: {error}") from None
    if settings is not None and not isinstance(settings, Mapping):
        raise ValueError(f"{CLUSTER_VARIABLE} is not a mapping")
    return settings or {}


def _run_ansible_inventory(path: Path) -> Mapping[str, Any]:
    """Return the output of `ansible-inventory --list`, with evaluated variables."""
    tool = require_ansible("an Ansible inventory", "list the machines as `hosts` in the Cluster file")
    listed = _list(tool, path)
    if any(_format_problems(listed)):
        return listed
    added, variables = kubespray_groups.additions(_groups(listed)), _host_variables(listed)
    with tempfile.TemporaryDirectory(prefix="kubeboot-groups-") as folder:
        sources = kubespray_groups.write_sources(added, Path(folder))
        if any(_may_have_variables(group, listed, path) for group in added):
            regrouped = _list(tool, path, sources)
            if not all(set(hosts) <= set(_members(regrouped, group)) for group, hosts in added.items()):
                hint = "add `yaml` to enable_plugins in ansible.cfg, or define these groups in the inventory"
                raise inventory_error(str(path), f"cannot be given the groups {', '.join(added)}", hint)
            variables = _host_variables(regrouped)
        return _evaluate(listed, variables, path, tool, sources)


def _may_have_variables(group: str, listed: Mapping[str, Any], path: Path) -> bool:
    """Return whether new members of the group may gain variables. If not, one run of Ansible is enough."""
    homes = (path if path.is_dir() else path.parent, Path())
    return (
        any(group in each.get("children", ()) for each in listed.values())
        or any(any(home.glob(f"group_vars/{group}*")) for home in homes)
        or ansible_values.is_configured()  # ansible.cfg may enable other sources of variables
        or any(name.startswith(("ANSIBLE_VARS_", "ANSIBLE_PLAYBOOK_DIR")) for name in os.environ)
    )


def _list(tool: str, path: Path, more_sources: Sequence[str] = ()) -> Mapping[str, Any]:
    """Return the output of `ansible-inventory --list`."""
    sources = (f"--inventory={source}" for source in (path.absolute(), *more_sources))
    # Without --output, ansible-core 2.22 redacts each value of a vault, even within an address.
    argv = (tool, *sources, "--list", "--output=/dev/stdout")
    env = {**os.environ, **ansible_values.QUIET_ENVIRONMENT, "PATH": search_path()}
    try:
        process = programs.run("Ansible", argv, ansible_limits.MAX_SECONDS, env=env)
    except OSError:
        ansible_programs.require_working(tool)
        raise
    messages = process.stderr.decode(errors="replace")
    if process.returncode != 0:
        if "MemoryError" in messages:
            raise programs.Stopped("Ansible ran out of memory")
        ansible_programs.require_working(tool)
        if not ansible_messages.without_source(messages):
            messages = f"Ansible exited with status {process.returncode}"
    try:
        listed = json.loads(process.stdout) if process.returncode == 0 else None
    except ValueError:
        listed = None
    if not isinstance(listed, dict) or ansible_messages.is_incomplete(messages, path, GROUPS):
        raise _unreadable(path, messages)
    if messages and not any(_format_problems(listed)) and not _cluster_hosts(_groups(listed)):
        raise _unreadable(path, messages)
    return listed


def _evaluate(
    listed: Mapping[str, Any], variables: HostVariables, path: Path, tool: str, more_sources: Sequence[str]
) -> Mapping[str, Any]:
    """Return the listing with these variables, of which those that kubeboot uses are evaluated.

    An existing cluster may not need the variables of derived groups. So a variable that only such a group
    sets is left out and reported if it cannot be evaluated.
    """
    groups = _groups(listed)
    of_derived_groups = USED.difference(*_host_variables(listed).values())
    hosts = dict.fromkeys((*_cluster_hosts(groups), *filter(None, (_bastion(groups),))))
    optional = kubespray.OF_CLUSTER | kubespray.OF_MACHINE
    names = USED | optional
    used = {host: {k: v for k, v in variables.get(host, {}).items() if k in names} for host in hosts}
    first = next((host for host, values in variables.items() if CLUSTER_VARIABLE in values), None)
    if first is not None:
        used.setdefault(first, {})[CLUSTER_VARIABLE] = variables[first][CLUSTER_VARIABLE]
    try:
        values = ansible_values.evaluate(tool, path, used, optional | of_derived_groups, more_sources)
    except ValueError as error:
        hint = f"test a variable with `ansible HOST -i {arg(path, own=True)} -c local -m debug -a var=NAME`"
        hint += "; in YAML, tag text that contains literal braces with `!unsafe`"
        if "become" in str(error):
            hint += "; you can also omit the sudo password and enter it with -K"
        raise inventory_error(str(path), "has variables that cannot be evaluated", hint, str(error)) from None
    evaluated = {host: {**variables.get(host, {}), **values.get(host, {})} for host in (*variables, *values)}
    for host in hosts:
        if skipped := sorted(name for name in of_derived_groups if is_template(evaluated[host].get(name))):
            evaluated[host] |= {**dict.fromkeys(skipped), _SKIPPED: skipped}
    return {**listed, "_meta": {"hostvars": evaluated}}


def _unreadable(path: Path, messages: str) -> errors.ConfigInvalid:
    hint = f"reproduce the error with `ansible-inventory -i {arg(path, own=True)} --list`"
    if places := "\n".join(ansible_messages.find_yaml_errors(path)):
        hint = "correct these lines; a value that begins with a special character needs quotes"
        return inventory_error(str(path), "cannot be read", hint, places)
    if "vault" in messages:
        hint = "set ANSIBLE_VAULT_PASSWORD_FILE to the path of a file with the vault's password"
    return inventory_error(str(path), "cannot be read", hint, ansible_messages.without_source(messages))


# Conversion of Ansible's connection variables and kubespray's node variables to a Machine. Where several
# names have the same meaning, the last one that is set wins, as in Ansible's own plugins.

_CONNECTIONS = ("ssh", "smart", "paramiko", "paramiko_ssh", "local")
_HOST = ("ansible_host", "ansible_ssh_host")
_USER = ("ansible_user", "ansible_ssh_user")
_PORT = ("ansible_port", "ansible_ssh_port")
_KEY = ("ansible_private_key_file", "ansible_ssh_private_key_file")
_PASSWORD = ("ansible_password", "ansible_ssh_pass", "ansible_ssh_password")
_SUDO = ("ansible_become_password", "ansible_become_pass", "ansible_sudo_pass")
_SUDO_EXE = ("ansible_become_exe", "ansible_sudo_exe")
_ARGUMENTS = ("ansible_ssh_args", "ansible_ssh_common_args", "ansible_ssh_extra_args")
_CHECKING = ("ansible_host_key_checking", "ansible_ssh_host_key_checking")
_ADDRESS = ("access_ip", "ip")
_CONNECTION = "ansible_connection"
_METHOD = "ansible_become_method"
_HOST_KEY = "kubeboot_host_key"
_BUNDLE = "kubeboot_bundle"
_POOLS = "kubeboot_pools"
NODE_NAME_VARIABLE = "kube_override_hostname"
_LABELS, _TAINTS = "node_labels", "node_taints"
USED = frozenset(
    {
        *(*_HOST, *_USER, *_PORT, *_KEY, *_PASSWORD, *_SUDO, *_SUDO_EXE, *_ARGUMENTS, *_CHECKING, *_ADDRESS),
        *(_CONNECTION, _METHOD, _HOST_KEY, _BUNDLE, _POOLS, NODE_NAME_VARIABLE, _LABELS, _TAINTS),
    }
)
"""The host variables that kubeboot uses."""

_TAINT = re.compile(r"^([^=:]+)(?:=([^:]*))?:(NoSchedule|PreferNoSchedule|NoExecute)$")
_OPTION = re.compile(r"\s*([A-Za-z0-9]+)(?:\s*=\s*|\s+)(.*?)\s*", re.DOTALL)
_QUOTED_WORD = re.compile(r'"[^"\s]+"')
_FLAGS = "46AaCfGgKkMNnqsTtVvXxYy"
_FLAGS_WITH_VALUE = "B:b:c:D:E:e:F:I:i:J:L:l:m:O:o:P:p:Q:R:S:W:w:"
_OPTION_OF_FLAG = {
    **{"-J": "ProxyJump", "-p": "Port", "-l": "User", "-i": "IdentityFile"},
    **{"-b": "BindAddress", "-B": "BindInterface", "-c": "Ciphers", "-m": "MACs", "-S": "ControlPath"},
}
_IGNORED_FLAGS = frozenset({*(f"-{flag}" for flag in _FLAGS), "-e", "-E"})
_NO_HOST_KEY_CHECKING = (("StrictHostKeyChecking", "no"), ("UserKnownHostsFile", "/dev/null"))


def parse_machine(name: str, roles: Iterable[Role], variables: Variables, folder: Path) -> Machine:
    """Convert a host to a Machine, or raise ValueError. Relative paths are looked up in `folder`."""
    roles = frozenset(roles)
    is_node = not roles.isdisjoint(NODE_ROLES)
    login, labels = access(name, variables, folder), _labels(variables.get(_LABELS))
    return Machine(
        name=name,
        roles=roles,
        access=login,
        address=_text(variables, _ADDRESS),
        node=NodeOptions(
            labels={key: value for key, value in sorted(labels.items()) if value is not None},
            taints=_taints(variables.get(_TAINTS), roles),
        ),
        removed_labels=tuple(sorted(key for key, value in labels.items() if value is None)),
        placement=Placement(True, _pools(variables.get(_POOLS)), is_complete=True),
        bundle=_text(variables, (_BUNDLE,)),
        node_name=_text(variables, (NODE_NAME_VARIABLE,)) if is_node else None,
    )


def access(name: str, variables: Variables, folder: Path) -> Access:
    """Return a host's login settings. Raise ValueError for invalid or unevaluated variables."""
    for variable in sorted(USED & variables.keys()):
        _require_evaluated(variable, variables[variable])
    connection = str(variables.get(_CONNECTION) or "ssh").removeprefix("ansible.builtin.")
    if connection not in _CONNECTIONS:
        raise ValueError(f"{_CONNECTION} `{connection}` is not supported; use ssh or local")
    options = [option for variable in _ARGUMENTS for option in _options(variable, variables.get(variable))]
    config = next((value for key, value in options if key == "-F"), None)
    key_file, port = _text(variables, _KEY), _text(variables, _PORT)
    if (_text(variables, _CHECKING) or "").lower() in ("false", "no", "0"):
        options += _NO_HOST_KEY_CHECKING
    return Access(
        host=_text(variables, _HOST),
        user=_text(variables, _USER),
        port=_port(port) if port else None,
        key_file=_file(key_file, folder) if key_file else None,
        written_key_file=key_file if key_file and key_file.startswith("~") else None,
        options=tuple(option for option in options if option[0] != "-F"),
        config=_file(config, folder) if config else None,
        password=_text(variables, _PASSWORD),
        sudo_password=_text(variables, _SUDO),
        become_method=str(variables.get(_METHOD) or "sudo").rpartition(".")[2],
        become_exe=_text(variables, _SUDO_EXE),
        host_keys=_host_keys(variables.get(_HOST_KEY)),
        local=connection == "local",
    )


def _require_evaluated(name: str, value: object) -> None:
    """Raise ValueError for a template or a vaulted value. The message never contains the value."""
    if isinstance(value, Mapping) and "__ansible_vault" in value:
        raise ValueError(f"{name} is encrypted with Ansible Vault: set ANSIBLE_VAULT_PASSWORD_FILE")
    if is_template(value):
        raise ValueError(f"{name} is a template that Ansible has not evaluated")


def _behind(machine: Machine, name: str, bastion: Access) -> Machine:
    """Return the machine with kubespray's jump host, which is expected to accept the machine's key."""
    own = machine.access
    if own.local or any(option.lower() in ("proxyjump", "proxycommand") for option, _ in own.options):
        return machine
    host = bastion.host or name
    jump = f"{bastion.user}@" if bastion.user else ""
    jump += f"[{host}]" if ":" in host else host
    jump += f":{bastion.port}" if bastion.port else ""
    if not model.is_jump(jump):
        raise ValueError(f"{name}: {jump!r} is not a valid jump host")
    options, key_file = (*own.options, ("ProxyJump", jump)), own.key_file or bastion.key_file
    return dataclasses.replace(
        machine, access=dataclasses.replace(own, options=options, jump_key_file=key_file)
    )


def _port(text: str) -> int:
    if not syntax.is_port(text):
        raise ValueError(f"the port `{text[:20]}` is not a number from 1 to 65535")
    return int(text)


def _labels(value: object) -> dict[str, str | None]:
    """Parse `node_labels`. The value None removes a label."""
    labels = variable_types.structure(value) or {}
    if not isinstance(labels, Mapping):
        raise ValueError("node_labels is not a mapping")
    return dict(_label(*pair) for pair in labels.items())


def _label(key: object, value: object) -> tuple[str, str | None]:
    name = variable_types.text(key, "the name of a label", allow_boolean=True)
    text = "null" if value is None else variable_types.text(value, f"the label `{name}`", allow_boolean=True)
    if problem := syntax.check_label_key(name) or syntax.check_label_value(text):
        raise ValueError(f"the label `{name}: {text}`: {problem}")
    return name, None if value is None else text


def _pools(value: object) -> tuple[str, ...]:
    """Parse a list of pools, or their names with commas between them."""
    if isinstance(value, str):
        is_list = value.lstrip().startswith("[")
        value = variable_types.structure(value) if is_list else value.replace(",", " ").split()
    if not isinstance(value, list | None):
        raise ValueError(f"{_POOLS} is not a list")
    return tuple(variable_types.text(name, f"an item of {_POOLS}") for name in value or ())


def _host_keys(value: object) -> tuple[str, ...]:
    """Parse one host key or a list of host keys."""
    keys = value if isinstance(value, list) else [value] if value else []
    return tuple(parse_host_key(str(key)) for key in keys)


def _options(variable: str, arguments: object) -> Iterator[tuple[str, str]]:
    """Convert ssh arguments to ssh_config options. `-F FILE` is passed through unchanged."""
    try:
        flags, rest = getopt.getopt(shlex.split(str(arguments or "")), _FLAGS + _FLAGS_WITH_VALUE)
    except (ValueError, getopt.GetoptError) as error:
        raise ValueError(f"{variable}: {error}") from None
    known = _IGNORED_FLAGS | _OPTION_OF_FLAG.keys() | {"-o", "-F"}
    unknown = [flag for flag, _ in flags if flag not in known] + rest
    if unknown:
        raise ValueError(f"{variable}: kubeboot does not support the ssh argument `{unknown[0]}`")
    for flag, value in flags:
        if flag == "-o":
            yield _option(variable, value)
        elif flag not in _IGNORED_FLAGS:
            yield _OPTION_OF_FLAG.get(flag, flag), value


def _option(variable: str, text: str) -> tuple[str, str]:
    """Split an option as ssh does: at a space or `=`, and without the quotes around a single word."""
    option = _OPTION.fullmatch(text)
    if option is None:
        raise ValueError(f"{variable}: -o must be followed by OPTION=VALUE")
    name, value = option.groups()
    return name, value[1:-1] if _QUOTED_WORD.fullmatch(value) else value


def _text(variables: Variables, names: Iterable[str]) -> str | None:
    """Return the value of the last of these variables that is set."""
    name = next((name for name in reversed(tuple(names)) if variables.get(name) not in (None, "")), None)
    if name is None:
        return None
    if name.startswith("ansible_") and isinstance(variables[name], bool):
        return str(variables[name])  # Ansible logs in with this spelling, as for the password `True`
    return variable_types.text(variables[name], name)


def _file(text: str, folder: Path) -> str:
    """Resolve a path relative to the inventory's folder if the file exists there; otherwise keep it."""
    path = Path(text).expanduser()
    beside = folder / path
    return str(beside if not path.is_absolute() and beside.exists() else path)


def _taints(value: object, roles: frozenset[Role]) -> tuple[Taint, ...] | None:
    """Parse kubespray's `node_taints`. As in kubespray, a control plane in kube_node runs pods."""
    taints = variable_types.structure(value)
    if taints or isinstance(taints, list | tuple):
        texts = taints if isinstance(taints, list | tuple) else (taints,)
        return tuple(_taint(variable_types.text(text, "a taint")) for text in texts)
    return () if {"control_plane", "worker"} <= roles else None


def _taint(text: str) -> Taint:
    taint = _TAINT.match(text)
    if taint is None:
        raise ValueError(f"the taint `{text}` does not have the form KEY=VALUE:EFFECT")
    if problem := syntax.check_label_key(taint[1]) or syntax.check_label_value(taint[2] or ""):
        raise ValueError(f"the taint `{text}`: {problem}")
    return Taint.model_validate({"key": taint[1], "value": taint[2] or "", "effect": taint[3]})


# An inventory for Ansible, with an ssh_config for each machine, so that it logs in as kubeboot does.

GROUP_OF_ROLE: tuple[tuple[Role, str], ...] = (
    ("control_plane", "kube_control_plane"),
    ("etcd", "etcd"),
    ("worker", "kube_node"),
    ("load_balancer", "lb"),
)


def write_inventory(
    inventory: Inventory, folder: Path, ssh_config: Callable[[Machine], str], more: Iterable[Machine] = ()
) -> Path:
    """Write the inventory, with the additional machines in `more`, and return its path."""
    machines = (*inventory.machines, *more)
    hosts = {machine.name: _login_variables(machine, folder, ssh_config) for machine in machines}
    groups = {name: dict.fromkeys(members) for name, members in inventory.groups.items()}
    for role, name in GROUP_OF_ROLE:
        groups[name] = {machine.name: None for machine in machines if role in machine.roles}
    children = {name: {"hosts": members} for name, members in groups.items() if members}
    path = folder / "hosts.json"
    path.write_text(json.dumps({"all": {"hosts": hosts, "children": children}}), encoding="utf-8")
    return path


def _login_variables(machine: Machine, folder: Path, ssh_config: Callable[[Machine], str]) -> dict[str, Any]:
    if machine.access.local:
        return {"ansible_connection": "local"}
    file = folder / f"{machine.name}.ssh"
    file.write_text(ssh_config(machine), encoding="utf-8")
    variables = {"ansible_host": machine.name, "ansible_ssh_common_args": shlex.join(("-F", str(file)))}
    return {**variables, "ip": machine.address} if machine.address else variables
