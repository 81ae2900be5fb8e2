"""Immutable values that describe what is read from a machine."""

from __future__ import annotations

import dataclasses
import ipaddress
import itertools
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from typing import Literal

from kubeboot.pki.addresses import is_ip


def machine_addresses(facts: Facts) -> tuple[str, ...]:
    """Return a machine's addresses, without loopback and link-local ones."""
    addresses = (ipaddress.ip_interface(text).ip for nic in facts.nics for text in nic.addresses)
    return tuple(str(ip) for ip in addresses if not ip.is_loopback and not ip.is_link_local)


CONTAINER_PREFIX = "kubeboot-"
"""The prefix of the ids of kubeboot's own containers. No container of a pod has it."""
DIRECTORY_MODE = 0o755
"""The mode of a missing parent directory that is created."""
UMASK = 0o777 ^ DIRECTORY_MODE
"""The umask of the commands that change a machine."""


@dataclasses.dataclass(frozen=True)
class Stat:
    """A directory entry, links not followed. `mode` has permission bits only; `size` is in bytes."""

    kind: Literal["file", "dir", "link", "other"]
    mode: int
    uid: int
    gid: int
    size: int
    target: str | None = None


@dataclasses.dataclass(frozen=True)
class Unit:
    """A systemd unit.

    `pid` is the main process (0: none), and `environment` what that was started with. `stale`: its files have
    changed since systemd read them. `never_ran`: it has not been started since the boot.
    """

    name: str
    loaded: bool = False
    active: str = "inactive"
    """systemd's ActiveState, except that a unit stays "active" while it reloads."""
    enabled: bool = False
    pid: int = 0
    environment: Mapping[str, str] = dataclasses.field(default_factory=dict)
    result: str = "success"
    restarts: int = 0
    stale: bool = False
    never_ran: bool = False
    is_static: bool = False
    """It cannot be enabled itself."""
    has_finished: bool = False
    """It was started and is rightly inactive: it runs only once, or one of its conditions is not met."""


@dataclasses.dataclass(frozen=True)
class Mount:
    """A line of the mount table."""

    source: str
    point: str
    fstype: str
    options: tuple[str, ...] = ()


def find_mount(mounts: tuple[Mount, ...], path: str) -> Mount | None:
    """Return the mount that holds a path. Of several mounts at one mount point, the last one applies."""
    above = [mount for mount in mounts if f"{path}/".startswith(f"{mount.point.rstrip('/')}/")]
    return max(reversed(above), key=lambda mount: len(mount.point), default=None)


@dataclasses.dataclass(frozen=True)
class Link:
    """A network interface with its addresses in CIDR notation."""

    name: str
    kind: str = ""
    up: bool = True
    mtu: int = 1500
    addresses: tuple[str, ...] = ()
    master: str = ""
    """The bridge or bond of which it is a port."""


MAIN_TABLE = 254
UNREACHABLE = 0
"""The table of a routing rule that makes its destination unreachable."""


@dataclasses.dataclass(frozen=True)
class DeviceRoute:
    """A unicast route. `destination` is in CIDR notation."""

    destination: str
    device: str
    table: int = MAIN_TABLE


@dataclasses.dataclass(frozen=True)
class RoutingRule:
    """A rule that looks up a table. Its priority identifies it, because `ip` prints selectors differently."""

    version: int
    priority: int
    table: int
    selector: str = dataclasses.field(default="", compare=False)


@dataclasses.dataclass(frozen=True)
class BpfFilter:
    """A BPF program that is attached to an interface as a tc filter. The fields are as `tc` prints them."""

    link: str
    direction: str
    protocol: str
    priority: str
    handle: str
    name: str


@dataclasses.dataclass(frozen=True)
class Chain:
    """A chain of nftables. `hook` (input, forward …) and `policy` are empty unless it filters packets."""

    family: str
    table: str
    name: str
    hook: str = ""
    policy: str = ""


@dataclasses.dataclass(frozen=True)
class Rule:
    """A rule of nftables, as `nft list` prints it."""

    family: str
    table: str
    chain: str
    text: str
    handle: str = ""
    """Identifies the rule in a command that deletes it."""


@dataclasses.dataclass(frozen=True)
class IptablesTable:
    """A table of iptables: its user-defined chains, and its rules as saved: `PREROUTING -p tcp -j CHAIN`."""

    tool: str
    name: str
    chains: tuple[str, ...] = ()
    rules: tuple[str, ...] = ()
    dropping: tuple[str, ...] = dataclasses.field(default=(), compare=False)
    """The built-in chains whose policy is DROP."""


@dataclasses.dataclass(frozen=True)
class Listener:
    """A listening TCP or UDP socket and its process (pid 0: not visible)."""

    protocol: Literal["tcp", "udp"]
    address: str
    port: int
    pid: int = 0
    process: str = ""

    @property
    def place(self) -> str:
        """Where the socket listens, for a message."""
        address = self.address.removeprefix("::ffff:")
        return "all addresses" if is_ip(address) and ipaddress.ip_address(address).is_unspecified else address


@dataclasses.dataclass(frozen=True)
class Image:
    """An image that the kubelet can use."""

    name: str
    digest: str
    pinned: bool = False
    id: str = dataclasses.field(default="", compare=False)
    """The digest of its configuration, by which the kubelet knows it."""


@dataclasses.dataclass(frozen=True)
class LostData:
    """A file or directory of containerd that lacks what its database lists, or a damaged database."""

    path: str
    is_database: bool = False

    @property
    def root(self) -> str:
        """containerd's data directory."""
        return self.path.rpartition("/io.containerd.")[0]

    def __str__(self) -> str:
        return f"{self.path} is damaged" if self.is_database else f"the content of {self.path} is missing"


@dataclasses.dataclass(frozen=True)
class DamagedImage:
    """An image whose unpacked files in containerd differ from its layers.

    `snapshot`: the lowest unpacked layer with such a file.
    """

    name: str
    snapshot: str
    files: tuple[str, ...]

    def __str__(self) -> str:
        more = f" and {len(self.files) - 1} more" if len(self.files) > 1 else ""
        return f"{self.name} (/{self.files[0]}{more})"


@dataclasses.dataclass(frozen=True)
class Container:
    """A container of Kubernetes. `pid` is 0 if it does not run."""

    id: str
    image: str
    name: str = ""
    pod: str = ""
    namespace: str = ""
    sandbox: bool = False
    pid: int = 0
    labels: Mapping[str, str] = dataclasses.field(default_factory=dict)


@dataclasses.dataclass(frozen=True)
class RuntimeStatus:
    """The status that an external container runtime reports through the CRI. Unreported fields are empty."""

    name: str = ""
    version: str = ""
    cgroup_driver: str = ""
    sandbox_image: str = ""
    problem: str = ""
    """Why it cannot be used."""
    lacks_v1: bool = False
    """A gRPC server responds, but does not offer CRI v1."""

    @property
    def is_docker(self) -> bool:
        """Whether it is Docker behind cri-dockerd."""
        return self.name == "docker"

    def __str__(self) -> str:
        return f"{self.name} {self.version}"


@dataclasses.dataclass(frozen=True)
class StandaloneContainer:
    """A container outside of pods, on the host's network. `mounts`: (source, destination, "ro" or "rw").

    `user`: the id of its user and group; by default the image's. `tmpfs`: directories in memory.
    """

    id: str
    image: str
    command: tuple[str, ...]
    mounts: tuple[tuple[str, str, str], ...] = ()
    user: int | None = None
    tmpfs: tuple[str, ...] = ()

    @property
    def log(self) -> str:
        """The file with its output."""
        return container_log(self.id)

    def contains(self, process: Process) -> bool:
        """Return whether a process runs in it."""
        return process.cgroup.endswith(f"/{self.id}")


def container_log(id: str) -> str:
    """Return the log path of a container outside of pods. The log exists until a step removes it."""
    return f"/var/lib/kubeboot/{id}.log"


@dataclasses.dataclass(frozen=True)
class Process:
    """A running process."""

    pid: int
    name: str
    cgroup: str = ""
    cmdline: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class PackageUpdates:
    """The packages that an upgrade would install. `problem`: why some repository could not be read."""

    names: tuple[str, ...] = ()
    problem: str = ""
    withheld: tuple[str, ...] = ()
    """The packages of a container runtime or of etcd that have an update, which is not installed."""
    kept_back: tuple[str, ...] = ()
    """Other packages whose update the solver leaves out, although they are neither held nor phased."""
    unprotected: tuple[str, ...] = ()
    """Protected packages that would change, because the package manager's settings override kubeboot's."""


@dataclasses.dataclass(frozen=True)
class PackagedFile:
    """A file or directory of a package. `is_modified`: it is missing, or its content is not the package's."""

    path: str
    package: str
    is_modified: bool = False


@dataclasses.dataclass(frozen=True)
class FileSystemSpace:
    """Size and free space of a file system, in bytes and in inodes (0: it does not count them)."""

    size: int
    free: int
    inodes: int = 0
    free_inodes: int = 0


@dataclasses.dataclass(frozen=True)
class EtcdRestore:
    """The image that contains etcdutl, and the only member of the cluster that it creates.

    `revision_bump`: how far above the snapshot's last revision the cluster continues.
    """

    image: str
    member: str
    peer_url: str
    token: str
    revision_bump: int


# The facts that one round trip reads: everything besides the spec that a plan may depend on.


@dataclasses.dataclass(frozen=True)
class Nic:
    """An interface with a global address. `addresses` are in CIDR notation."""

    name: str
    addresses: tuple[str, ...]


@dataclasses.dataclass(frozen=True)
class Facts:
    """Facts of a machine. Sizes are in bytes; `clock` is its time in seconds since the epoch."""

    hostname: str
    machine_id: str = ""
    kernel: str = ""
    arch: str = "amd64"
    cpus: int = 1
    memory: int = 0
    uid: int = 0
    cgroup_v2: bool = True
    init: str = "systemd"
    swap: tuple[str, ...] = ()
    nics: tuple[Nic, ...] = ()
    default_nic: str = ""
    default_source: str = ""
    """Source address of the default route, of IPv4 if there is one."""
    default_ipv6: tuple[str, str] = ("", "")
    """Interface and source address of the default route for IPv6."""
    advertised_links: tuple[str, ...] = ()
    """Interfaces whose default route for IPv6 the kernel has from router advertisements."""
    nameservers: tuple[str, ...] = ()
    resolved_nameservers: tuple[str, ...] = ()
    resolver_options: tuple[str, ...] = ()
    """The lines `search` and `options` of /etc/resolv.conf."""
    has_search_domains: bool = dataclasses.field(default=False, kw_only=True)
    """That file or systemd-resolved's has a search domain, or kubeboot keeps one from pods."""
    capabilities: int = (1 << 41) - 1
    commands: frozenset[str] = frozenset()
    os_ids: tuple[str, ...] = ()
    """The words of ID and ID_LIKE in os-release(5)."""
    read_only_usr: bool = False
    """/usr is read-only, as on image-based systems."""
    selinux: str = "disabled"
    apparmor: bool = False
    clock: float = 0.0
    user: str = "root"
    joined: bool = False
    """The kubelet has a kubeconfig."""
    kept_containerd: str = ""
    """The first line of `config.containerd.KEPT`."""
    has_pool_changes: bool = False
    """Pools have changed files, modules or sysctls on the machine since it was set up."""
    pool_record: str = dataclasses.field(default="", repr=False)
    """The first line of `paths.POOL_RECORD`."""
    cri_socket: str = ""
    """The endpoint of the runtime with which kubeboot has set up the machine; empty if it has not."""
    kubelet_certificate: str = dataclasses.field(default="", repr=False)
    """The kubelet's client certificate, which names its Node, in base64."""

    @property
    def may_lower_oom_score(self) -> bool:
        """Whether it has CAP_SYS_RESOURCE: without it containerd cannot set a lower oom_score_adj."""
        return bool(self.capabilities >> 24 & 1)

    def default_route(self, version: int) -> tuple[str, str]:
        """Interface and source address of the default route for IPv4 or IPv6; empty without one."""
        if self.default_source and ipaddress.ip_address(self.default_source).version == version:
            return self.default_nic, self.default_source
        return self.default_ipv6 if version == 6 else ("", "")


_ARCH = {"x86_64": "amd64", "aarch64": "arm64", "armv7l": "arm", "ppc64le": "ppc64le", "s390x": "s390x"}
_SELINUX = {"1": "enforcing", "0": "permissive"}

_ADVERTISED = "advertised_"
_UNUSABLE = frozenset({"temporary", "deprecated", "tentative", "dadfailed"})
"""The flags of IPv6 addresses that expire soon, or that another machine may have."""
_LINK_LOCAL = ("fe8", "fe9", "fea", "feb")
_Fields = Mapping[str, Sequence[str]]


def is_loopback(nameserver: str) -> bool:
    """Return whether this nameserver address refers to the querying machine itself, as 0.0.0.0 does too."""
    try:
        address = ipaddress.ip_address(nameserver.split("%")[0])
    except ValueError:
        return False
    ipv4 = getattr(address, "ipv4_mapped", None) or address
    return bool(ipv4.is_loopback or ipv4.is_unspecified)


def is_reachable_by_pods(nameserver: str) -> bool:
    """Return whether pods can reach this nameserver.

    They cannot reach fe80::1%eth1, an IPv6 address of the machine's own link. They do reach the link-local
    IPv4 addresses of clouds' nameservers.
    """
    return not is_loopback(nameserver) and not nameserver.lower().startswith(_LINK_LOCAL)


def parse_facts(output: bytes) -> Facts:
    """Parse the output of probe.sh. ValueError if it is incomplete."""
    fields: dict[str, list[str]] = defaultdict(list)
    for line in output.decode(errors="replace").split("\n"):
        key, _, value = line.partition("=")
        fields[key].append(value.strip())
    if "end" not in fields:
        raise ValueError("the machine's facts are incomplete")
    return _facts({key: tuple(values) for key, values in fields.items()})


def _facts(fields: _Fields) -> Facts:
    arch = _last(fields, "arch")
    nics = _nics(fields)
    routes = [_default_route(route.split(), nics) for route in fields.get("default", ())]
    ipv4, ipv6 = (
        next(((nic, source) for version, nic, source in routes if version == family), ("", ""))
        for family in (4, 6)
    )
    nic, source = ipv4 if ipv4[0] else ipv6
    return Facts(
        hostname=_last(fields, "hostname"),
        machine_id=_last(fields, "machine_id"),
        kernel=_last(fields, "kernel"),
        arch=_ARCH.get(arch, arch),
        cpus=_number(_last(fields, "cpus"), 1),
        memory=_number(_word(fields, "memory", 1)) * 1024,
        uid=_number(_last(fields, "uid")),
        user=_last(fields, "user"),
        cgroup_v2="cgroup_v2" in fields,
        joined="joined" in fields,
        kept_containerd=_last(fields, "kept_containerd"),
        has_pool_changes=bool(_last(fields, "pool_changes")),
        pool_record=_last(fields, "pool_record"),
        kubelet_certificate="".join(fields.get("kubelet_certificate", ())),
        cri_socket=_last(fields, "cri_socket") or _word(fields, "kubelet_endpoint", 1).strip("\"'"),
        init=_last(fields, "init"),
        swap=tuple(line.split()[0] for line in fields.get("swap", ())),
        nics=nics,
        default_nic=nic,
        default_source=source,
        default_ipv6=ipv6,
        advertised_links=tuple(
            key.removeprefix(_ADVERTISED)
            for key, values in fields.items()
            if key.startswith(_ADVERTISED) and values[-1] not in ("", "0")
        ),
        nameservers=_nameservers(fields, "nameserver"),
        resolved_nameservers=_nameservers(fields, "resolved"),
        resolver_options=tuple(fields.get("resolver", ())),
        has_search_domains="dropped_domains" in fields
        or any(line.removeprefix("search").strip(". \t") for line in fields.get("search", ())),
        capabilities=int(_word(fields, "capabilities", 1) or "0", 16),
        commands=frozenset(fields.get("command", ())),
        os_ids=parse_os_ids(fields.get("os", ())),
        read_only_usr="read_only_usr" in fields,
        selinux=_SELINUX.get(_last(fields, "selinux"), "disabled"),
        apparmor=_last(fields, "apparmor") == "Y",
        clock=float(_last(fields, "clock").removesuffix(".%N") or 0),
    )


def _last(fields: _Fields, key: str) -> str:
    return (fields.get(key) or ("",))[-1]


def _word(fields: _Fields, key: str, index: int) -> str:
    words = _last(fields, key).split()
    return words[index] if len(words) > index else ""


def _number(text: str, default: int = 0) -> int:
    return int(text) if text.isdigit() else default


def _nameservers(fields: _Fields, key: str) -> tuple[str, ...]:
    rows = (line.split() for line in fields.get(key, ()))
    return tuple(row[1] for row in rows if len(row) > 1 and row[0] == "nameserver")


def _nics(fields: _Fields) -> tuple[Nic, ...]:
    """Parse `ip -oneline address`: `2: eth0    inet 10.0.0.5/24 brd … scope global …`.

    A virtual IP is marked as deprecated, so that connections to others do not come from it.
    """
    addresses: dict[str, list[str]] = defaultdict(list)
    for line in fields.get("nic", ()):
        words = line.split()
        if words[3].endswith("/128") or _UNUSABLE.isdisjoint(words):
            # A point-to-point address has no prefix length: `inet 10.8.0.2 peer 10.8.0.1/32`.
            address = str(ipaddress.ip_interface(words[3]))
            addresses[words[1].split("@")[0]].append(address)
    return tuple(Nic(name, tuple(cidrs)) for name, cidrs in addresses.items())


def _default_route(route: list[str], nics: tuple[Nic, ...]) -> tuple[int, str, str]:
    """Return a default route's IP version, interface and source address."""
    options = dict(itertools.pairwise(route))
    name = options.get("dev", "")
    gateway = ipaddress.ip_address(options["via"]) if is_ip(options.get("via", "")) else None
    version = gateway.version if gateway else 6 if "pref" in options else 4  # only IPv6 routes have `pref`
    interfaces = [ipaddress.ip_interface(text) for nic in nics if nic.name == name for text in nic.addresses]
    interfaces.sort(key=lambda address: gateway is None or gateway not in address.network)
    candidates = [address for address in interfaces if address.version == version]
    return (
        version,
        name,
        str(ipaddress.ip_address(options["src"]))
        if "src" in options
        else (str(candidates[0].ip) if candidates else ""),
    )


def parse_os_ids(lines: Iterable[str]) -> tuple[str, ...]:
    """Return the words of ID, then those of ID_LIKE, from the lines of os-release(5)."""
    values = {key: value for key, _, value in (line.strip().partition("=") for line in lines)}
    return tuple(word for key in ("ID", "ID_LIKE") for word in values.get(key, "").strip("\"'").split())
