"""The machines of an inventory, and the checks that apply to every kind of inventory."""

from __future__ import annotations

import base64
import dataclasses
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.config.node import ROLES, Role
from kubeboot.config.problems import Problem
from kubeboot.config.spec import ClusterSpec, HostEntry, NodeOptions, Placement
from kubeboot.config.syntax import parse_ip
from kubeboot.inventory.kubespray import Translated

GROUPS: Mapping[Role, str] = {
    "control_plane": "control_plane",
    "etcd": "etcd",
    "worker": "worker",
    "load_balancer": "lb",
}
"""Each role's group in a Cluster file and in the cluster's record. A machine's main role is the first."""
_LISTED = 20
"""The most machines that a hint names."""
_ROLE_WORDS = (("kube_control_plane", "master|control"), ("kube_node", "worker|agent|^nodes?$"))
"""Ansible's groups for control planes and workers, and the words with which users name their own."""
_FINGERPRINT = re.compile(r"SHA256:[A-Za-z0-9+/]{43}")


@dataclasses.dataclass(frozen=True)
class Access:
    """The settings to log in and become root. Fields that are None come from the user's ssh_config."""

    host: str | None = None
    user: str | None = None
    port: int | None = None
    key_file: str | None = None
    jump_key_file: str | None = None
    """The key for the jump hosts."""
    options: tuple[tuple[str, str], ...] = ()
    """More options for ssh, by their names in ssh_config."""
    config: str | None = None
    """An ssh_config to use instead of the user's."""
    password: str | None = dataclasses.field(default=None, repr=False)
    sudo_password: str | None = dataclasses.field(default=None, repr=False)
    become_method: str = "sudo"
    """The privilege escalation method, by its name in Ansible."""
    become_exe: str | None = None
    """The program that implements `become_method`."""
    host_keys: tuple[str, ...] = ()
    """The only host keys to trust: public keys, or their fingerprints."""
    local: bool = False
    """True for the machine on which kubeboot runs."""
    written_key_file: str | None = dataclasses.field(default=None, compare=False)
    """`key_file` as the user has written it, if that is the same in every checkout and home directory."""


@dataclasses.dataclass(frozen=True)
class Machine:
    """A machine of the inventory."""

    name: str
    roles: frozenset[Role]
    access: Access = Access()
    address: str | None = None
    """The machine's address within the cluster."""
    node: NodeOptions = dataclasses.field(default=NodeOptions(), hash=False)
    """The machine's own settings, which override the section `node` of the Cluster file."""
    placement: Placement = dataclasses.field(default=Placement(), kw_only=True, compare=False)
    bundle: str | None = None
    """The path of the machine's own copy of the bundle."""
    node_name: str | None = None
    """The name of the Node, if it differs from the machine's name."""
    kubespray_cri_socket: str = ""
    """The socket according to kubespray's variables. An existing Node may use a different one."""
    removed_labels: tuple[str, ...] = ()
    """The labels that the inventory sets to `null`."""
    machine_id: str = dataclasses.field(default="", compare=False)
    """In the stored inventory: the /etc/machine-id with which the machine has joined."""
    member_name: str = dataclasses.field(default="", compare=False)
    """In the stored inventory: the name with which the machine has joined."""
    node_uid: str = dataclasses.field(default="", compare=False)
    """In the stored inventory: the UID of the Node that `up` has seen."""
    is_discovered: bool = dataclasses.field(default=False, compare=False)
    """Whether --from has added this member to the machines that `up` has stored."""

    @property
    def role(self) -> Role:
        """Return the main role. A control plane may also run etcd and pods."""
        return next(role for role in GROUPS if role in self.roles)


@dataclasses.dataclass(frozen=True)
class Inventory:
    """The machines of an inventory, and its settings for their cluster."""

    source: str
    """The path or address that the inventory was read from."""
    machines: tuple[Machine, ...]
    groups: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    """The names of all machines in each group."""
    cluster: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    """Fields of the Cluster file."""
    ansible_path: str = ""
    """The path for Ansible, if it is an Ansible inventory."""
    kubespray: tuple[Translated, ...] = ()
    """The settings for a new cluster that come from kubespray's variables."""
    ignored: tuple[str, ...] = ()
    """Messages about the kubespray variables that kubeboot ignores."""
    ignored_defaults: tuple[str, ...] = ()
    """The names of the ignored variables that have kubespray's default or belong to a disabled feature."""
    added_to_groups: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    """The members of `groups` that kubespray adds at run time, and that are not in the inventory's files."""
    is_from_cluster: bool = False
    """Whether the cluster has listed the machines, so that omitting one does not request its removal."""
    strangers: frozenset[str] = frozenset()
    """The members that the cluster has listed, but whose addresses are invalid or lead to other machines."""
    without_role: Mapping[str, tuple[str, ...]] = dataclasses.field(default_factory=dict)
    """The hosts of an Ansible inventory that are not among `machines`, each with its groups."""
    defaults: Access = Access()
    """The key and the options of the section `ssh`, for machines that are no longer listed."""

    def with_role(self, role: Role) -> tuple[Machine, ...]:
        """Return the machines with this main role."""
        return tuple(machine for machine in self.machines if machine.role == role)

    def select(self, patterns: Iterable[str]) -> tuple[Machine, ...]:
        """Select machines by group, role or name. Raise ConfigInvalid for an unknown name or no machine.

        As in Ansible, `&NAME` narrows the selection and `!NAME` excludes, wherever they stand. Without any
        other name, they apply to all machines.
        """
        terms = [term for pattern in patterns for term in self._split(pattern)]
        if not terms:
            return self.machines
        plain = [term for term in terms if not term.startswith(("&", "!"))] or ["all"]
        selected = {name for term in plain for name in self._select(term)}
        for term in terms:
            if term.startswith("&"):
                selected.intersection_update(self._select(term[1:]))
            elif term.startswith("!"):
                selected.difference_update(self._select(term[1:]))
        if not selected:
            why = f"has no machine that matches `{','.join(terms)}`"
            raise inventory_error(self.source, why, "exclude fewer machines")
        return tuple(machine for machine in self.machines if machine.name in selected)

    def namesakes(self, name: str) -> tuple[Machine, ...]:
        """Return the members that are listed as NAME@ADDRESS, because this name is ambiguous."""
        return tuple(m for m in self.machines if m.node_name == name and m.name.startswith(f"{name}@"))

    def _split(self, pattern: str) -> list[str]:
        """Split at colons, unless they are part of a name, as in an IPv6 address."""
        is_one = ":" not in pattern or self._find(pattern.lstrip("&!"))
        return [pattern] if is_one else [*filter(None, pattern.split(":"))] or [pattern]

    def _find(self, name: str) -> tuple[str, ...]:
        group = name.replace("-", "_")
        by_name_or_role = tuple(
            m.name
            for m in self.machines
            if name in ("all", m.name) or group in {GROUPS[role] for role in m.roles}
        )
        return by_name_or_role or self.groups.get(name, ())

    def _select(self, name: str) -> tuple[str, ...]:
        selected = self._find(name)
        if not selected and (namesakes := self.namesakes(name)):
            hint = " or ".join(arg(each.name) for each in namesakes)
            raise inventory_error(
                self.source, f"has no machine that is only named `{name}`", f"select {hint}"
            )
        if not selected:
            known = ", ".join((*self.groups, *(m.name for m in self.machines[:_LISTED]))) or "none"
            known += f" and {len(self.machines) - _LISTED} more" if self.machines[_LISTED:] else ""
            raise inventory_error(self.source, f"has no group or machine `{name}`", f"known names: {known}")
        return selected


def with_pools(
    groups: Mapping[str, tuple[str, ...]], machines: Iterable[Machine]
) -> dict[str, tuple[str, ...]]:
    """Add a group for each pool into which the list puts a machine. A claim selects no machine."""
    members = {name: dict.fromkeys(names) for name, names in groups.items()}
    for machine in machines:
        for pool in machine.placement.listed:
            members.setdefault(pool, {})[machine.name] = None
    return {name: tuple(names) for name, names in members.items()}


def excluding(name: str) -> str:
    """Return the option that leaves a machine out, for a hint. The quotes keep a shell from expanding it."""
    return f"--limit {arg('!' + arg(name), own=True)}"


def parse_host_key(text: str) -> str:
    """Return a public key without its comment, or a fingerprint. Raise ValueError for any other text."""
    words = text.split()
    if words and _FINGERPRINT.fullmatch(words[-1]):
        return text
    try:
        data = base64.b64decode(words[1], validate=True)
        if data[4:].startswith(words[0].encode()) and len(data) > 4 + len(words[0]):
            return " ".join(words[:2])
    except (IndexError, ValueError):
        pass
    raise ValueError(f"the host key `{text}` is neither a public key nor a fingerprint (SHA256:…)")


def require_usable(inventory: Inventory) -> Inventory:
    """Return the inventory. Raise ConfigInvalid (KB_INVENTORY) with all its problems if it is unusable."""
    problems = tuple(problem.message for problem in find_problems(inventory))
    if inventory.without_role and not inventory.with_role("control_plane"):
        output = "\n".join((*problems, f"these hosts have no role: {describe_without_role(inventory)}"))
        raise inventory_error(inventory.source, "cannot be used", role_advice(inventory), output)
    raise_for_problems(inventory.source, problems)
    return inventory


def describe_without_role(inventory: Inventory) -> str:
    """List the hosts that have no role, with their groups."""
    hosts = [f"{name} (in {', '.join(own) or 'no group'})" for name, own in inventory.without_role.items()]
    return ", ".join(hosts[:_LISTED]) + (f" and {len(hosts) - _LISTED} more" if hosts[_LISTED:] else "")


def role_advice(inventory: Inventory) -> str:
    """Return the lines of an INI file that give hosts a role. A group is proposed only if its name fits."""
    has_control_plane = bool(inventory.with_role("control_plane"))
    groups = dict.fromkeys(group for own in inventory.without_role.values() for group in own)
    lines = []
    for parent, pattern in _ROLE_WORDS[1:] if has_control_plane else _ROLE_WORDS:
        fitting = (group for group in groups if re.search(pattern, group, re.IGNORECASE))
        child = next((each for each in fitting if {*inventory.groups[each]} <= {*inventory.without_role}), "")
        lines.append(f"`[{parent}:children]` and `{child or 'GROUP'}`")
    return f"to assign roles, add the lines {', then '.join(lines)}; in YAML, use `children:`"


def raise_for_problems(source: str, problems: Sequence[str]) -> None:
    """Raise ConfigInvalid (KB_INVENTORY) if there are problems."""
    if problems:
        raise inventory_error(source, "cannot be used", "fix the problems listed above", "\n".join(problems))


def find_problems(inventory: Inventory) -> Iterator[Problem]:
    """Yield the problems that make an inventory unusable, with their paths in `hosts`."""
    names: dict[str, int] = {}
    addresses: dict[object, list[int]] = {}
    for number, machine in enumerate(inventory.machines):
        if names.setdefault(machine.name, number) != number:
            yield Problem(("hosts", number, "name"), f"{machine.name} is listed twice")
        yield from (Problem(("hosts", number), f"{machine.name}: {why}") for why in unsafe_values(machine))
        if machine.address:
            addresses.setdefault(parse_ip(machine.address) or machine.address, []).append(number)
    for address, numbers in addresses.items():
        if numbers[1:]:
            same = ", ".join(inventory.machines[number].name for number in numbers)
            yield Problem(("hosts", numbers[1], "address"), f"{same} have the same address, {address}")
    if not inventory.with_role("control_plane"):
        why = "the group kube_control_plane is empty, or no host has `role: control-plane`"
        yield Problem(("hosts",), f"no control plane: {why}")


def unsafe_values(machine: Machine) -> Iterator[str]:
    """Report invalid values that would become part of an ssh_config, a file name or an argument."""
    access = machine.access
    for what, is_valid, value in (
        ("name", is_name, machine.name),
        ("Node name", is_name, machine.node_name),
        ("member name", is_name, machine.member_name or None),
        ("host", is_host, access.host),
        ("user", is_user, access.user),
        ("address", is_host, machine.address),
        ("key file", is_line, access.key_file),
    ):
        if value is not None and not is_valid(value):
            yield f"{value!r} is not a valid {what}"
    for name, value in access.options:  # the value is not shown: a command may contain a password
        if not is_line(f"{name} {value}"):
            yield f"the ssh option {name!r} has more than one line"


def inventory_error(source: str, why: str, hint: str, output: str | None = None) -> errors.ConfigInvalid:
    """Return the error for an inventory that cannot be used."""
    return errors.ConfigInvalid(f"inventory {source} {why}", hint=hint, reason="KB_INVENTORY", output=output)


_NAME = re.compile(r"\w[\w.:@+-]*")
_HOST = re.compile(r"[\w:][\w.:%-]*")
_USER = re.compile(r"[\w.][\w.@+\\-]*")
_HOP = r"(?:ssh://)?(?:[\w.][\w.@+-]*@)?(?:\[[\w.:%-]+\]|\w[\w.-]*)(?::\d+)?"
_JUMP = re.compile(rf"{_HOP}(?:,{_HOP})*")
_CONTROL = re.compile(r"[\x00-\x1f\x7f]")


def is_name(text: str) -> bool:
    """Return whether the text is valid as both a machine name and a file name."""
    return _NAME.fullmatch(text) is not None


def is_host(text: str) -> bool:
    """Return whether the text is a valid host name or address."""
    return _HOST.fullmatch(text) is not None


def is_user(text: str) -> bool:
    """Return whether the text is a login name that ssh accepts."""
    return _USER.fullmatch(text) is not None


def is_jump(text: str) -> bool:
    """Return whether the text is a valid ProxyJump value, without characters that a shell interprets."""
    return _JUMP.fullmatch(text) is not None


def is_line(text: str) -> bool:
    """Return whether the text has no control characters."""
    return _CONTROL.search(text) is None


# `hosts` of the Cluster file.


def from_cluster_file(spec: ClusterSpec, source: str, written: Mapping[str, str] | None = None) -> Inventory:
    """Return the inventory in the Cluster file. Raise ConfigInvalid (KB_INVENTORY) if it is unusable."""
    inventory, problems = read_hosts(spec, source, written or {})
    raise_for_problems(source, tuple(problem.message for problem in problems))
    return inventory


def read_hosts(spec: ClusterSpec, source: str, written: Mapping[str, str]) -> tuple[Inventory, list[Problem]]:
    """Return the inventory in the Cluster file, and its problems. Each role becomes a group."""
    machines, problems = list[Machine](), list[Problem]()
    for number, entry in enumerate(spec.hosts):
        try:
            machines.append(from_host(entry, written))
        except ValueError as error:
            problems.append(Problem(("hosts", number, "ssh", "hostKey"), str(error)))
            ssh = entry.ssh.model_copy(update={"host_key": None})
            machines.append(from_host(entry.model_copy(update={"ssh": ssh}), written))
    groups = {GROUPS[role]: tuple(m.name for m in machines if role in m.roles) for role in ROLES.values()}
    groups = {group: names for group, names in groups.items() if names}
    defaults = Access(key_file=spec.ssh.key_file, options=tuple(spec.ssh.options.items()))
    inventory = Inventory(source, tuple(machines), with_pools(groups, machines), defaults=defaults)
    return inventory, [*problems, *find_problems(inventory)]


def from_host(entry: HostEntry, written: Mapping[str, str]) -> Machine:
    """Return the machine of an entry. `written` has the text in the file for resolved paths."""
    return Machine(
        name=entry.name,
        roles=frozenset({ROLES[entry.role]}),
        access=Access(
            host=entry.ssh.host or entry.address,
            user=entry.ssh.user,
            port=entry.ssh.port,
            key_file=entry.ssh.key_file,
            written_key_file=written.get(entry.ssh.key_file or ""),
            options=tuple(_options(entry)),
            host_keys=(parse_host_key(entry.ssh.host_key),) if entry.ssh.host_key else (),
            local=entry.ssh.local,
        ),
        address=entry.address,
        node=entry.node,
        placement=entry.placement,
    )


def _options(entry: HostEntry) -> Iterator[tuple[str, str]]:
    if entry.ssh.jump is not None:
        yield "ProxyJump", entry.ssh.jump
    yield from entry.ssh.options.items()
