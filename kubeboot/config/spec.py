"""The models of `apiVersion: kubeboot.io/v1alpha1`, `kind: Cluster`: the configuration of a cluster.

Field names follow kubeadm's v1beta4 where the meaning is the same. Unknown fields are rejected.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Literal

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    PrivateAttr,
    ValidationInfo,
    WrapSerializer,
    field_validator,
)
from pydantic.alias_generators import to_camel
from pydantic_core import PydanticCustomError

from kubeboot.base.paths import PKI_DIR
from kubeboot.config.network_traits import TRAITS, Traits


class Model(BaseModel):
    """A section of the configuration: strict, frozen, camelCase in YAML."""

    model_config = ConfigDict(
        frozen=True, extra="forbid", strict=True, alias_generator=to_camel, populate_by_name=True
    )


def tuples_to_lists(value: Any) -> Any:  # noqa: ANN401 - the document of another program
    """Convert tuples at any depth to lists, as in JSON."""
    if isinstance(value, dict):
        return {key: tuples_to_lists(inner) for key, inner in value.items()}
    return [tuples_to_lists(inner) for inner in value] if isinstance(value, tuple | list) else value


ComponentDocument = Annotated[dict[str, Any], BeforeValidator(tuples_to_lists)]
"""A configuration document of another program. The rules check it against that program's types."""
Gates = dict[str, bool]


# The control plane's components.


class Argument(Model):
    """A command-line flag of a component. A name may be repeated."""

    name: Annotated[str, Field(pattern=r"^[a-z0-9][a-z0-9-]*$")]
    value: str


class Variable(Model):
    """An environment variable of a component."""

    name: str
    value: str


class HostPathMount(Model):
    """A directory or file of the machine, mounted into the container of a component."""

    name: str
    host_path: str
    mount_path: str
    read_only: bool = True
    path_type: str = ""


class Component(Model):
    """Settings that all control plane components share."""

    extra_args: tuple[Argument, ...] = ()
    extra_envs: tuple[Variable, ...] = ()
    extra_volumes: tuple[HostPathMount, ...] = ()
    feature_gates: Gates = {}


class ApiServer(Component):
    """Settings of kube-apiserver.

    With `verifyKubelets`, the API server accepts only kubelet serving certificates that the cluster CA has
    signed. If an existing cluster does not set it, `up` and `init` enable it once all kubelets have one.
    """

    cert_sans: tuple[str, ...] = Field(default=(), alias="certSANs")
    bind_port: int = 6443
    encrypt_secrets: bool = False
    verify_kubelets: bool | None = None


class ExternalEtcd(Model):
    """An external etcd cluster: the client URLs of its members, and the API servers' client certificate.

    Set `httpEndpoints` if etcd serves HTTP requests on separate URLs. The files must have the same paths on
    all control planes.
    """

    endpoints: tuple[str, ...]
    http_endpoints: tuple[str, ...] = ()
    ca_file: str = f"{PKI_DIR}/etcd/ca.crt"
    cert_file: str = f"{PKI_DIR}/apiserver-etcd-client.crt"
    key_file: str = f"{PKI_DIR}/apiserver-etcd-client.key"


class ObjectStore(Model):
    """An S3-compatible server, which is accessed with path-style URLs.

    `credentialsFile` must exist on each machine that runs etcd, be readable only by root, and contain the
    lines `aws_access_key_id = …` and `aws_secret_access_key = …`.
    """

    endpoint: str
    bucket: str
    region: str = "us-east-1"
    folder: str = ""
    ca_file: str | None = None
    credentials_file: str = "/etc/kubeboot/s3-credentials"


class Snapshots(Model):
    """Scheduled etcd snapshots. Each machine that runs etcd saves its own, a few minutes apart."""

    enabled: bool = True
    schedule: str = "0 */12 * * *"
    keep: Annotated[int, Field(ge=1, le=10000)] = 5
    max_age_days: Annotated[int, Field(ge=0, le=36500)] = 0
    directory: str = "/var/lib/etcd-snapshots"
    s3: ObjectStore | None = None
    command: str = ""
    recipients: tuple[str, ...] = ()


class Defragmentation(Model):
    """Automatic defragmentation of the etcd members whose free space reaches both minimums."""

    enabled: bool = True
    schedule: str = "45 * * * *"
    min_free_megabytes: Annotated[int, Field(ge=1, le=1048576)] = 100
    min_free_percent: Annotated[int, Field(ge=1, le=99)] = 45


class Etcd(Component):
    """Settings of etcd on the control planes. With `external`, only `snapshots.recipients` also applies."""

    data_dir: str = "/var/lib/etcd"
    server_cert_sans: tuple[str, ...] = Field(default=(), alias="serverCertSANs")
    peer_cert_sans: tuple[str, ...] = Field(default=(), alias="peerCertSANs")
    snapshots: Snapshots = Snapshots()
    defragmentation: Defragmentation = Defragmentation()
    external: ExternalEtcd | None = None


class AuditLog(Model):
    """The API server's audit log file (`-` means standard output), and its rotation."""

    path: str = "/var/log/kubernetes/audit/audit.log"
    format: Literal["json", "legacy"] = "json"
    max_age_days: Annotated[int, Field(ge=0)] = 30
    max_backups: Annotated[int, Field(ge=0)] = 10
    max_size_megabytes: Annotated[int, Field(ge=1)] = 100


class Audit(Model):
    """An audit policy (`audit.k8s.io/v1`), inline or in a file, and its log."""

    policy: ComponentDocument = {}
    policy_file: str | None = None
    log: AuditLog = AuditLog()


class Admission(Model):
    """An AdmissionConfiguration (`apiserver.config.k8s.io/v1`), inline or in a file."""

    config: ComponentDocument = {}
    config_file: str | None = None


class OidcIssuer(Model):
    """An OpenID Connect issuer whose ID tokens the API servers accept."""

    issuer_url: str = Field(alias="issuerURL")
    audiences: tuple[str, ...]
    username_claim: str = "sub"
    username_prefix: str = "oidc:"
    groups_claim: str = "groups"
    groups_prefix: str = "oidc:"
    required_claims: dict[str, str] = {}
    certificate_authority: str = ""
    discovery_url: str = Field(default="", alias="discoveryURL")


# Machines: the local machine, and the machines of a fleet.


class Taint(Model):
    """A node taint."""

    key: str
    value: str = ""
    effect: Literal["NoSchedule", "PreferNoSchedule", "NoExecute"]


class NodeOptions(Model):
    """Settings of the machine that the command runs on.

    `ipv6Address` is its second address in a dual-stack cluster; the default is one on the same interface.
    """

    name: str | None = None
    advertise_address: str | None = None
    ipv6_address: str | None = Field(default=None, alias="ipv6Address")
    labels: dict[str, str] = {}
    taints: tuple[Taint, ...] | None = None
    kubelet_extra_args: tuple[Argument, ...] = ()
    cri_socket: str | None = None


class SshOptions(Model):
    """SSH settings of a machine. Settings that are not specified come from ~/.ssh/config.

    `options` uses the option names of ssh_config. Set `local` for the machine on which kubeboot runs.
    """

    host: str | None = None
    user: str | None = None
    port: Annotated[int, Field(ge=1, le=65535)] | None = None
    key_file: str | None = None
    host_key: str | None = None
    jump: str | None = None
    options: dict[str, str] = {}
    local: bool = False


class SshDefaults(Model):
    """Defaults for all `hosts`. A host's own value wins, also `null`, and `options` are merged by name."""

    user: str | None = None
    port: Annotated[int, Field(ge=1, le=65535)] | None = None
    key_file: str | None = None
    jump: str | None = None
    options: dict[str, str] = {}

    def apply(self, host: HostEntry) -> HostEntry:
        """Return the host with the defaults that it sets neither as a field nor as an option."""
        own = host.ssh
        taken = {name.lower() for name in own.options}
        taken.update(*(names for field, names in _SSH_NAMES.items() if field in own.model_fields_set))
        fields = {
            field: value
            for field, names in _SSH_NAMES.items()
            if (value := getattr(self, field)) is not None and taken.isdisjoint(names)
        }
        if options := {name: value for name, value in self.options.items() if name.lower() not in taken}:
            fields["options"] = own.options | options
        return host.model_copy(update={"ssh": own.model_copy(update=fields)}) if fields else host


_SSH_NAMES = {
    "user": ("user",),
    "port": ("port",),
    "key_file": ("identityfile",),
    "jump": ("proxyjump", "proxycommand"),
}


NOT_STORED = "***"
"""Stands for a file's `content` and a pool's `healthCheck` in what a cluster stores and prints."""


class MachineFile(Model):
    """A file on a machine. It needs exactly one of `content`, `fromFile` and `fromEnv`."""

    path: str
    content: str | None = Field(default=None, repr=False)
    from_file: str | None = None
    from_env: str | None = None
    mode: str | None = None
    owner: str = "root:root"
    restart: str | None = None
    _secret: bytes | None = PrivateAttr(default=None)
    """What `config.file_sources` has read. No document can set it, and none gets it."""

    @field_validator("mode", mode="before")
    @classmethod
    def _refuse_decimal(cls, value: object) -> object:
        """644 may mean 0644, and so may 420, which is its decimal value."""
        if type(value) is int:
            raise PydanticCustomError("mode", 'is a decimal number; write the mode in octal, like "0644"')
        return value

    @field_validator("owner", mode="before")
    @classmethod
    def _accept_number(cls, value: object) -> object:
        return str(value) if type(value) is int else value

    @property
    def source(self) -> str | None:
        """The workstation's file or variable, if the content is secret."""
        return self.from_file or self.from_env

    @property
    def data(self) -> bytes | None:
        """The content, or None if this run does not know it."""
        if self.source:
            return self._secret
        return self.content.encode() if self.content is not None and self.has_source else None

    @property
    def permissions(self) -> int | None:
        """The mode, or None if the file has no source."""
        return int(self.mode or ("600" if self.source else "644"), 8) if self.has_source else None

    def with_secret(self, data: bytes | None) -> MachineFile:
        copy = self.model_copy()
        copy._secret = data
        return copy

    @property
    def has_source(self) -> bool:
        """If not, the file is only known to be declared: its content, mode and owner must stay as is."""
        return bool(self.from_file or self.from_env or self.content not in (None, NOT_STORED))


class MachineSettings(Model):
    """What both a pool and a host can set, apart from labels and taints."""

    kubelet: ComponentDocument = {}
    sysctls: dict[str, str | int] = {}
    modules: tuple[str, ...] = ()
    packages: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    files: tuple[MachineFile, ...] = ()


class Pool(MachineSettings):
    """The settings of some machines. A pool that is given replaces the stored one as a whole."""

    labels: dict[str, str] = {}
    taints: tuple[Taint, ...] = ()
    max_unavailable: int | str | None = None
    health_check: str | None = None

    @property
    def check_command(self) -> str | None:
        """Return the health check's command; None if there is no check, or the cluster only knows of one."""
        return None if self.health_check == NOT_STORED else self.health_check


@dataclasses.dataclass(frozen=True)
class Placement:
    """The pools of one machine, and its own settings."""

    is_listed: bool = False
    """Whether the user's own list has the machine. If not, it only claims to be in `all` and its role."""
    listed: tuple[str, ...] = ()
    """The pools into which that list puts it."""
    claimed: tuple[str, ...] = ()
    """The pools that only the machine itself names."""
    own: MachineSettings = dataclasses.field(default=MachineSettings(), hash=False)
    kept: tuple[str, ...] = ()
    """The paths of the files that the machine says it has been given. It keeps them, but gets no content."""
    is_complete: bool = dataclasses.field(default=False, compare=False)
    """Whether this replaces what the machine has recorded, as a host's entry does."""


class HostEntry(MachineSettings):
    """A machine of the cluster. `address` is the address at which the other machines reach it."""

    name: str
    role: Literal["control-plane", "worker", "etcd", "lb"] = "worker"
    address: str | None = None
    ssh: SshOptions = SshOptions()
    labels: dict[str, str] = {}
    taints: tuple[Taint, ...] | None = None
    cri_socket: str | None = None
    pools: tuple[str, ...] = ()

    @property
    def placement(self) -> Placement:
        """Return the machine's pools, and the settings that a pool could have too."""
        own = self.model_fields_set & MachineSettings.model_fields.keys()
        settings = MachineSettings(**{name: getattr(self, name) for name in own})
        return Placement(True, self.pools, own=settings, is_complete=True)

    @property
    def node(self) -> NodeOptions:
        """Return the fields that the section `node` also has, except for the name."""
        shared = (self.model_fields_set & NodeOptions.model_fields.keys()) - {"name"}
        return NodeOptions(**{name: getattr(self, name) for name in shared})


class Hook(Model):
    """A playbook that also runs again when one of its further inputs changes."""

    playbook: Annotated[str, Field(min_length=1)]
    inputs: tuple[Annotated[str, Field(min_length=1)], ...] = ()
    env: tuple[str, ...] = ()


def _as_hook(value: object) -> object:
    if isinstance(value, dict):  # After this function, pydantic no longer takes JSON's lists for tuples.
        return {key: tuple(each) if isinstance(each, list) else each for key, each in value.items()}
    return ({"playbook": value} if value else None) if isinstance(value, str) else value


def _as_written(hook: Hook | None, serialize: Callable[[Hook | None], object]) -> object:
    return hook.playbook if hook and not (hook.inputs or hook.env) else serialize(hook)


HookOrPath = Annotated[
    Hook | None,
    BeforeValidator(_as_hook, json_schema_input_type=str | Hook | None),
    WrapSerializer(_as_written),
]


class Hooks(BaseModel):
    """Paths of playbooks that `kubeboot up` runs once on each machine, before and after all other changes.

    `before_init` and `after_init` run only on the first control plane, when the cluster is created.
    `before_reset` runs before a machine is reset, also by `kubeboot down`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True)

    before_host: HookOrPath = None
    after_host: HookOrPath = None
    before_init: str | None = None
    after_init: str | None = None
    before_reset: str | None = None

    @property
    def configured(self) -> dict[str, Hook]:
        """The hooks that have a playbook, by their names."""
        return {name: Hook(playbook=each) if isinstance(each, str) else each for name, each in self if each}


API_VERSION = "kubeboot.io/v1alpha1"
DEFAULT_VERSION = "v1.37.3"


DEFAULT_POD_SUBNET = "10.244.0.0/16"
METADATA_ADDRESSES = (
    "169.254.169.254", "169.254.42.42", "169.254.0.23", "100.100.100.200",
    "fd00:ec2::254", "fd20:ce::254", "fd00:c1::a9fe:a9fe", "fd00:a9fe:a9fe::1", "fd00:42::42",
)  # fmt: skip
"""Most clouds, Scaleway, Tencent and Alibaba; with IPv6, AWS, Google, Oracle, Akamai and Scaleway."""
CiliumPort = Literal["vxlan", "geneve", "wireguard", "health", "hubble"]


def _pod_subnet(networking: dict[str, Any]) -> str:
    """Return the default pod range. A user-managed pod network gets none, as it may assign its own."""
    traits = TRAITS.get(networking.get("pod_network", ""))
    return DEFAULT_POD_SUBNET if traits and traits.uses_node_ranges else ""


def _has_kube_proxy(networking: dict[str, Any]) -> bool:
    traits = TRAITS.get(networking.get("pod_network", ""))
    return not (traits and traits.replaces_kube_proxy)


class Networking(Model):
    """Address ranges in CIDR notation, the cluster's DNS domain, the pod network and kube-proxy.

    `podNetwork: none` is for a pod network that you install yourself, such as Calico. With
    `kubeProxy: false`, that pod network must also forward traffic to Services.
    """

    pod_network: Literal["flannel", "cilium", "none"] = "flannel"
    kube_proxy: bool = Field(default_factory=_has_kube_proxy, json_schema_extra={"default": True})
    pod_subnet: str = Field(default_factory=_pod_subnet, json_schema_extra={"default": DEFAULT_POD_SUBNET})
    service_subnet: str = "10.96.0.0/12"
    dns_domain: str = "cluster.local"
    mtu: Annotated[int, Field(ge=576, le=65485)] | None = None
    encryption: Literal["none", "wireguard"] = "none"
    flannel_mode: Literal["nftables", "iptables"] = "nftables"
    restrict_ports: bool | None = None
    restrict_metrics: bool = False
    restrict_vxlan: bool | None = None
    trusted_ranges: tuple[str, ...] = ()
    block_metadata: bool | None = None
    metadata_addresses: tuple[str, ...] | None = None
    cilium_ports: dict[CiliumPort, Annotated[int, Field(ge=0, le=65535)]] | None = None

    @property
    def traits(self) -> Traits:
        """Return what the pod network needs and allows."""
        return TRAITS[self.pod_network]

    @property
    def pod_ranges(self) -> tuple[str, ...]:
        """Return the pod range of each IP family. The result is empty if Nodes get no pod CIDR."""
        return tuple(part.strip() for part in self.pod_subnet.split(",") if part.strip())

    @property
    def service_ranges(self) -> tuple[str, ...]:
        """Return the Service range of each IP family."""
        return tuple(part.strip() for part in self.service_subnet.split(","))


class VirtualIp(Model):
    """A virtual IP for the machines that run haproxy. keepalived assigns it to one of them with VRRP.

    If `peers` lists the addresses of all these machines, VRRP uses unicast instead of multicast.
    """

    address: str
    router_id: Annotated[int, Field(ge=1, le=255)] | None = None
    peers: tuple[str, ...] = ()


class LoadBalancer(Model):
    """Where haproxy runs: on every machine (`local`), on dedicated `machines` that join with `--role lb`, or
    nowhere, if controlPlaneEndpoint is your own load balancer (`external`).
    """

    mode: Literal["local", "machines", "external"] = "local"
    port: int = 8443
    virtual_ip: VirtualIp | None = Field(default=None, alias="virtualIP")


class Dns(Model):
    """Settings of CoreDNS.

    `upstream` lists the name servers for names outside the cluster, instead of the machine's own.
    `extraCorefile` adds server blocks to the Corefile, and `corefile` replaces the whole Corefile.
    With `managed: false` you run the cluster DNS yourself, at the address in `kubelet.clusterDNS`.
    """

    managed: bool = True
    replicas: Annotated[int, Field(ge=1, le=100)] = 2
    upstream: tuple[str, ...] = ()
    wildcard_domains: Literal["drop", "keep"] | None = None
    extra_corefile: str = ""
    corefile: str = ""


class NetworkPolicies(Model):
    """Enforcement of NetworkPolicies by kube-network-policies.

    `whenDown` decides what happens to new connections of pods that have a policy while kube-network-policies
    is not running on their machine.
    """

    enforced: bool = True
    when_down: Literal["refuse", "allow"] = "refuse"


class Containerd(Model):
    """Proxies for pulling images. The cluster's own addresses are always excluded."""

    http_proxy: str | None = None
    https_proxy: str | None = None
    no_proxy: tuple[str, ...] = ()


class Patch(Model):
    """A patch for a manifest or component config, as in kubeadm. `patch` is YAML or JSON text."""

    target: Literal[
        "etcd", "kube-apiserver", "kube-controller-manager", "kube-scheduler",
        "kubeletconfiguration", "corednsdeployment",
    ]  # fmt: skip
    type: Literal["strategic", "merge", "json"] = "strategic"
    patch: str


class Patches(Model):
    """Patches. The files TARGET[SUFFIX][+TYPE].yaml or .json in `directory` are applied before `inline`."""

    directory: str | None = None
    inline: tuple[Patch, ...] = ()


class AddonTemplate(Model):
    """A custom addon: the content of its addon.yaml, and the text of its objects.yaml.j2."""

    description: ComponentDocument
    objects: str


class AddonTemplates(Model):
    """Custom addons. `directory` has one subdirectory for each, with plain manifests or a template."""

    directory: str | None = None
    inline: dict[str, AddonTemplate] = {}


class Artifacts(Model):
    """The source of binaries and images: a local bundle or directory, or downloads if neither is set.

    With `bundleKeyFile`, a bundle must be signed by one of the SSH public keys in that file. `mirrors` maps a
    URL prefix to replacements that are tried in order. `locked` rejects artifacts that no lock file lists.
    `delivery` selects whether `up` sends each machine its missing files (`push`) or the whole `bundle`, or
    lets the machines download the files (`fetch`). With `auto`, the default for a new cluster without a
    bundle or directory, machines download what they can, and are sent the rest. `versions` replaces the
    pinned version of a project, such as `runc: v1.5.3`, and the cluster keeps it.
    """

    bundle: str | None = None
    bundle_key_file: str | None = None
    directory: str | None = None
    image_repository: str = "registry.k8s.io"
    versions: dict[str, str] = {}
    mirrors: dict[str, tuple[str, ...]] = {}
    ca_file: str | None = None
    credentials_file: str | None = None
    lock_file: str | None = None
    cache_dir: str | None = None
    locked: bool = False
    delivery: Literal["auto", "push", "bundle", "fetch"] = "push"

    @property
    def is_offline(self) -> bool:
        """Return whether the source is a bundle or directory, so machines may have no registry access."""
        return bool(self.bundle or self.directory)


class Registry(Model):
    """A registry for workload images, and its `mirrors`, which are tried first.

    `host` is the registry as it appears in image names, or `_default` for all registries without an entry.
    `server` is contacted instead of `host`.
    """

    host: str
    server: str | None = None
    mirrors: tuple[str, ...] = ()
    ca_file: str | None = None


KeyAlgorithm = Literal["ECDSA-P256", "ECDSA-P384", "RSA-2048", "RSA-3072", "RSA-4096"]


class Certificates(Model):
    """Key algorithm, and validity in days, of the certificates that kubeboot signs."""

    algorithm: KeyAlgorithm = "ECDSA-P256"
    service_account_algorithm: KeyAlgorithm | None = None
    validity_days: Annotated[int, Field(ge=1, le=36500)] = 365
    ca_validity_days: Annotated[int, Field(ge=1, le=36500)] = 3650

    @property
    def signing_algorithm(self) -> str:
        """Return the algorithm of a new key for ServiceAccount tokens."""
        return self.service_account_algorithm or self.algorithm


@dataclasses.dataclass(frozen=True)
class Notation:
    """Details of how a configuration was written, which are ignored when two configurations are compared."""

    minor_only: bool = dataclasses.field(default=False, compare=False)
    removed: tuple[tuple[str | int, ...], ...] = dataclasses.field(default=(), compare=False)
    placeholders: Mapping[tuple[str | int, ...], Any] = dataclasses.field(default_factory=dict, compare=False)
    """The settings that were taken out because they have `***` in place of a secret."""
    beside: frozenset[tuple[str | int, ...]] = dataclasses.field(default=frozenset(), compare=False)
    """The paths that only flags, variables and files without `complete: true` set."""
    placement: Placement = dataclasses.field(default=Placement(), compare=False)


class ClusterSpec(Model):
    """The configuration of a cluster."""

    cluster_id: Annotated[str, Field(pattern=r"^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$")] | None = Field(
        default=None, alias="clusterID"
    )
    complete: bool = False
    cluster_name: str = "kubernetes"
    kubernetes_version: str = DEFAULT_VERSION
    control_plane_endpoint: str | None = None
    profile: Literal["kubeadm", "default", "hardened"] = "kubeadm"
    single: bool = False
    open_firewall: bool = False
    save_memory: bool = False
    tune_resources: bool = False
    compatibility: bool = False
    networking: Networking = Networking()
    api_server: ApiServer = ApiServer()
    controller_manager: Component = Component()
    scheduler: Component = Component()
    etcd: Etcd = Etcd()
    load_balancer: LoadBalancer = LoadBalancer()
    certificates: Certificates = Certificates()
    artifacts: Artifacts = Artifacts()
    registries: tuple[Registry, ...] = ()
    registry_credentials_file: str | None = None
    feature_gates: Gates = {}
    kubelet: ComponentDocument = {}
    kube_proxy: ComponentDocument = {}
    dns: Dns = Dns()
    network_policies: NetworkPolicies = NetworkPolicies()
    audit: Audit = Audit()
    admission: Admission = Admission()
    oidc: tuple[OidcIssuer, ...] = ()
    containerd: Containerd = Containerd()
    patches: Patches = Patches()
    addons: dict[str, ComponentDocument] = {}
    addon_templates: AddonTemplates = AddonTemplates()
    node: NodeOptions = NodeOptions()
    pools: dict[str, Pool] = {}
    ssh: SshDefaults = SshDefaults()
    hosts: tuple[HostEntry, ...] = ()
    hooks: Hooks = Hooks()

    _notation: Notation = PrivateAttr(default=Notation())

    @field_validator("hosts")
    @classmethod
    def _with_ssh_defaults(cls, hosts: tuple[HostEntry, ...], info: ValidationInfo) -> tuple[HostEntry, ...]:
        return tuple(map(info.data.get("ssh", SshDefaults()).apply, hosts))

    @property
    def notation(self) -> Notation:
        """Return how the configuration was written."""
        return self._notation

    def written_with(self, notation: Notation, **changes: Any) -> ClusterSpec:  # noqa: ANN401 - its fields
        """Return the spec as if it had been written in this way."""
        copy = self.model_copy()
        copy._notation = dataclasses.replace(notation, **changes)
        return copy

    @property
    def placement(self) -> Placement:
        """Return the pools of the machine that `node` describes."""
        return self._notation.placement

    def placed(self, placement: Placement) -> ClusterSpec:
        """Return the spec for a machine with these pools."""
        return self.written_with(self._notation, placement=placement)

    @property
    def leaves_patch_open(self) -> bool:
        """Return whether the Kubernetes version is unset, or only a minor version such as `1.37`."""
        return self._notation.minor_only or "kubernetes_version" not in self.model_fields_set

    def naming_minor_only(self) -> ClusterSpec:
        """Return the spec as if its Kubernetes version had been written without the patch number."""
        return self.written_with(self._notation, minor_only=True)

    @property
    def runs_policy_enforcer(self) -> bool:
        """Return whether kube-network-policies enforces the NetworkPolicies."""
        return self.network_policies.enforced and not self.networking.traits.enforces_policies

    @property
    def removed(self) -> tuple[tuple[str | int, ...], ...]:
        """Return the paths of the settings that the configuration removes with `null`."""
        return self._notation.removed

    def removing(self, paths: tuple[tuple[str | int, ...], ...]) -> ClusterSpec:
        """Return the spec as if it had been written with `null` at exactly these paths."""
        return self.written_with(self._notation, removed=paths)

    @property
    def component_sections(self) -> tuple[tuple[str, Component], ...]:
        """Return the sections of the control plane components, with their names in the file."""
        return (
            ("apiServer", self.api_server),
            ("controllerManager", self.controller_manager),
            ("scheduler", self.scheduler),
            ("etcd", self.etcd),
        )
