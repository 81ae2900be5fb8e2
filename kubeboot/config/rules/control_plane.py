"""Rules for the control plane's components: volumes, variables, certificate names, and flags."""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from kubeboot.base.paths import KUBELET_DIR, KUBERNETES_DIR
from kubeboot.config import component_schema, etcd_flags, own_address, syntax
from kubeboot.config.component_schema import Schema
from kubeboot.config.problems import FieldPath, Problem, Suggestion, did_you_mean
from kubeboot.config.rules import feature_gates
from kubeboot.config.spec import Argument, ClusterSpec, HostPathMount

PATH_TYPES = (
    "", "DirectoryOrCreate", "Directory", "FileOrCreate", "File", "Socket", "CharDevice", "BlockDevice",
)  # fmt: skip
OWN_VOLUMES = ("k8s-certs", "ca-certs", "kubeconfig", "etcd-data", "etcd-certs")
_FORBIDDEN_DATA = (
    "/", "/boot", "/dev", "/etc", KUBERNETES_DIR, "/home", "/proc", "/root", "/run", "/sys",
    "/tmp", "/usr", "/var", "/var/lib", KUBELET_DIR,  # noqa: S108 - refused, not used
)  # fmt: skip


_OWN_DIRECTORY = "use a dedicated directory for etcd"


def _volumes(spec: ClusterSpec) -> Iterator[Problem]:
    for section, component in spec.component_sections:
        for n, volume in enumerate(component.extra_volumes):
            yield from _volume((section, "extraVolumes", n), volume)
        volumes, path = component.extra_volumes, (section, "extraVolumes")
        yield from _repeated(path, "name", [v.name for v in volumes])
        yield from _repeated(path, "mountPath", [v.mount_path for v in volumes])


def _volume(path: FieldPath, volume: HostPathMount) -> Iterator[Problem]:
    if wrong := syntax.check_label(volume.name):
        yield Problem((*path, "name"), f"`{volume.name}` {wrong}")
    elif volume.name in OWN_VOLUMES:
        yield Problem((*path, "name"), f"the volume name `{volume.name}` is reserved", "choose another name")
    for field, text in (("hostPath", volume.host_path), ("mountPath", volume.mount_path)):
        if wrong := syntax.check_absolute_path(text):
            yield Problem((*path, field), f"`{text}` {wrong}")
    if ":" in volume.mount_path:
        yield Problem((*path, "mountPath"), f"`{volume.mount_path}` contains a `:`, which is not allowed")
    if volume.path_type not in PATH_TYPES:
        known = ", ".join(PATH_TYPES[1:])
        fix = did_you_mean(volume.path_type, PATH_TYPES[1:])
        yield Problem((*path, "pathType"), f"`{volume.path_type}` is not one of {known}", fix)


def _repeated(path: FieldPath, field: str, values: Sequence[str]) -> Iterator[Problem]:
    for value, count in Counter(values).items():
        if count > 1:
            last = len(values) - 1 - list(reversed(values)).index(value)
            yield Problem((*path, last, field), f"`{value}` is given {count} times", "keep one of them")


def _variables(spec: ClusterSpec) -> Iterator[Problem]:
    for section, component in spec.component_sections:
        for n, variable in enumerate(component.extra_envs):
            if wrong := syntax.check_variable_name(variable.name):
                yield Problem((section, "extraEnvs", n, "name"), f"`{variable.name}` {wrong}")
        yield from _repeated((section, "extraEnvs"), "name", [v.name for v in component.extra_envs])


def _unprintable(spec: ClusterSpec) -> Iterator[Problem]:
    """Line breaks and NUL characters would break the manifest."""
    for section, component in spec.component_sections:
        for n, argument in enumerate(component.extra_args):
            if "\0" in argument.value or "\n" in argument.value:
                yield Problem((section, "extraArgs", n, "value"), "contains a line break or a NUL character")
        for n, variable in enumerate(component.extra_envs):
            if "\0" in variable.value:
                yield Problem((section, "extraEnvs", n, "value"), "contains a NUL character")


def _sans(spec: ClusterSpec) -> Iterator[Problem]:
    lists = (
        (("apiServer", "certSANs"), spec.api_server.cert_sans),
        (("etcd", "serverCertSANs"), spec.etcd.server_cert_sans),
        (("etcd", "peerCertSANs"), spec.etcd.peer_cert_sans),
    )
    for path, sans in lists:
        for n, text in enumerate(sans):
            if wrong := syntax.check_san(text):
                yield Problem((*path, n), f"`{text}` {wrong}")


def _etcd_data(spec: ClusterSpec) -> Iterator[Problem]:
    path, directory = ("etcd", "dataDir"), spec.etcd.data_dir
    if wrong := syntax.check_absolute_path(directory):
        yield Problem(path, f"`{directory}` {wrong}")
    elif (directory.rstrip("/") or "/") in _FORBIDDEN_DATA:
        yield Problem(path, f"`{directory}` is used by other programs", _OWN_DIRECTORY)
    elif directory.startswith((f"{KUBERNETES_DIR}/", "/proc/", "/sys/", "/dev/", "/run/")):
        yield Problem(path, f"`{directory}` is not a directory for persistent data", _OWN_DIRECTORY)


def _artifacts(spec: ClusterSpec) -> Iterator[Problem]:
    artifacts = spec.artifacts
    if artifacts.bundle is not None and artifacts.directory is not None:
        path, other = ("artifacts", "directory"), ("artifacts", "bundle")
        yield Problem(
            path, "cannot be used with artifacts.bundle", "keep one of them", related_paths=(other,)
        )
    for field, text in (("bundle", artifacts.bundle), ("directory", artifacts.directory)):
        if text is not None and (wrong := syntax.check_absolute_path(text)):
            yield Problem(("artifacts", field), f"`{text}` {wrong}")
    wrong, fix = syntax.check_repository(artifacts.image_repository)
    if wrong:
        yield Problem(("artifacts", "imageRepository"), f"`{artifacts.image_repository}` {wrong}", fix)


CONTROL_PLANE_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (
    _volumes,
    _variables,
    _unprintable,
    _sans,
    _etcd_data,
    _artifacts,
)


# Rules for flags: they must exist, have a valid value, and leave the cluster working.

Condition = Callable[[ClusterSpec, str], bool]


@dataclasses.dataclass(frozen=True)
class Rule:
    """A condition for the value of a flag, the reason for it, and the fix."""

    section: str
    flag: str
    is_valid: Condition
    reason: str
    fix: str


def _contains(*words: str) -> Condition:
    return lambda spec, text: set(words) <= {word.strip() for word in text.split(",")}


def _equals(expected: Callable[[ClusterSpec], object]) -> Condition:
    return lambda spec, text: text == str(expected(spec))


def _never(spec: ClusterSpec, text: str) -> bool:
    return False


FLAG_CONDITIONS = (
    Rule("apiServer", "anonymous-auth", lambda spec, text: text.lower() not in ("false", "f", "0"),
         "the kubelet, haproxy and joining machines need anonymous access to check the API server",
         "remove it; --authentication-config can restrict `anonymous` to /livez, /readyz, /healthz and "
         "/api/v1/namespaces/kube-public/configmaps/cluster-info"),
    Rule("apiServer", "authorization-mode", _contains("Node", "RBAC"),
         "kubelets and controllers need Node and RBAC authorization", "add them: Node,RBAC"),
    Rule("apiServer", "secure-port", _equals(lambda spec: spec.api_server.bind_port),
         "other components use apiServer.bindPort", "set that field instead"),
    Rule("apiServer", "advertise-address", _never,
         "all control planes share these flags", "set node.advertiseAddress on each machine"),
    Rule("apiServer", "service-cluster-ip-range", _equals(lambda spec: spec.networking.service_subnet),
         "DNS and certificates use networking.serviceSubnet", "set that field instead"),
    Rule("controllerManager", "cluster-cidr", _equals(lambda spec: spec.networking.pod_subnet),
         "the flag is derived from networking.podSubnet", "set that field instead"),
    Rule("controllerManager", "allocate-node-cidrs",
         lambda spec, text: text.lower() in ("true", "t", "1") or not spec.networking.traits.uses_node_ranges,
         "flannel needs a pod range for each node", "remove it"),
    Rule("controllerManager", "secure-port", _equals(lambda spec: 10257),
         "the pod's probes use the default port", "remove it"),
    Rule("scheduler", "secure-port", _equals(lambda spec: 10259),
         "the pod's probes use the default port", "remove it"),
)  # fmt: skip


MANAGED_KUBELET_FLAGS: Mapping[str, str] = {
    "hostname-override": "set node.name instead",
    "node-ip": "set node.advertiseAddress instead",
    "node-labels": "set node.labels instead",
    "register-with-taints": "set node.taints instead",
    **dict.fromkeys(
        ("config", "config-dir", "kubeconfig", "bootstrap-kubeconfig", "cert-dir", "root-dir",
         "container-runtime-endpoint", "register-node", "pod-manifest-path"),
        "kubeboot manages this flag",
    ),
}  # fmt: skip
"""Flags that kubeboot sets, and what to do instead."""

REQUIRED_CONTROLLERS = (
    "bootstrap-signer-controller", "token-cleaner-controller",
    "certificatesigningrequest-approving-controller",
    "certificatesigningrequest-signing-controller", "daemonset-controller", "deployment-controller",
    "endpointslice-controller", "node-ipam-controller", "node-lifecycle-controller", "replicaset-controller",
    "root-ca-certificate-publisher-controller", "serviceaccount-controller",
)  # fmt: skip
"""Without these controllers, no machine can join, or pods get no address, DNS name or ServiceAccount."""


def _arguments(spec: ClusterSpec) -> Iterator[Problem]:
    schema = component_schema.for_version(spec.kubernetes_version)
    sections: dict[str, tuple[str, tuple[Argument, ...]]] = {
        "apiServer": ("kube-apiserver", spec.api_server.extra_args),
        "controllerManager": ("kube-controller-manager", spec.controller_manager.extra_args),
        "scheduler": ("kube-scheduler", spec.scheduler.extra_args),
        "etcd": ("etcd", spec.etcd.extra_args),
    }
    for rule in FLAG_CONDITIONS:
        for n, argument in enumerate(sections[rule.section][1]):
            if argument.name == rule.flag and not rule.is_valid(spec, argument.value):
                path = (rule.section, "extraArgs", n, "value")
                yield Problem(path, f"--{rule.flag}={argument.value}: {rule.reason}", rule.fix)
    for section, (component, arguments) in sections.items():
        for n, argument in enumerate(arguments):
            filled = argument.model_copy(update={"value": own_address.fill_in(argument.value, "127.0.0.1")})
            yield from check_flag((section, "extraArgs", n), component, filled, schema)
    for n, argument in enumerate(spec.controller_manager.extra_args):
        if argument.name == "controllers":
            yield from _controllers(("controllerManager", "extraArgs", n, "value"), argument.value, schema)


def _kubelet_flags(spec: ClusterSpec) -> Iterator[Problem]:
    schema = component_schema.for_version(spec.kubernetes_version)
    for n, argument in enumerate(spec.node.kubelet_extra_args):
        path: FieldPath = ("node", "kubeletExtraArgs", n)
        if why := MANAGED_KUBELET_FLAGS.get(argument.name):
            yield Problem((*path, "name"), f"`{argument.name}` cannot be set here", why)
        else:
            yield from check_flag(path, "kubelet", argument, schema)
        if any(c.isspace() or not c.isprintable() or c in "\"'\\$%" for c in argument.value):
            yield Problem((*path, "value"), "contains a character that is not allowed in a systemd unit")


def check_flag(path: FieldPath, component: str, argument: Argument, schema: Schema) -> Iterator[Problem]:
    """Yield the problems of a flag that would prevent a component from starting."""
    if component == "etcd":
        yield from _etcd_flag(path, argument, schema)
        return
    name, value = argument.name, argument.value
    known = schema.flags[component]
    if name not in known:
        yield _unknown((*path, "name"), component, name, schema)
    elif (type_ := _VALUE_TYPES.get(known[name])) and not type_[0](value):
        yield Problem((*path, "value"), f"--{name} of {component} must be {type_[1]}, but is `{value}`")
    elif name == "feature-gates":
        yield from feature_gates.check_flag((*path, "value"), value, schema)
    elif name == "runtime-config":
        yield from _runtime_config((*path, "value"), value, schema)
    elif choices := _CHOICES.get(name):
        accepted = choices(schema)
        for word in filter(None, (part.strip() for part in value.split(","))):
            if word not in accepted:
                message = f"--{name} of {component} {schema.minor} does not accept `{word}`"
                fix = Suggestion(word, tuple(accepted), f"known: {', '.join(accepted)}")
                yield Problem((*path, "value"), message, fix)


def _etcd_flag(path: FieldPath, argument: Argument, schema: Schema) -> Iterator[Problem]:
    name, minor = argument.name, etcd_flags.etcd_minor(schema.version)
    if instead := etcd_flags.REMOVED.get(minor, {}).get(name):
        yield Problem((*path, "name"), f"etcd {minor} has no flag --{name}", instead)
    elif instead := etcd_flags.DOUBLED.get(minor, {}).get(name):
        yield Problem((*path, "name"), f"etcd {minor} rejects --{name} together with its new name", instead)
    elif name == "feature-gates":
        for gate, _ in etcd_flags.read_gates(argument.value):
            if etcd_flags.lacks_gate(gate, schema.version):
                yield Problem((*path, "value"), f"etcd {minor} has no equivalent of {gate}", "remove it")


def _runtime_config(path: FieldPath, value: str, schema: Schema) -> Iterator[Problem]:
    """Check for APIs that exist only in another version, which prevent kube-apiserver from starting."""
    for item in value.split(","):
        api = "/".join(item.strip().partition("=")[0].split("/")[:2])
        other = next((o for o in component_schema.other_schemas(schema) if api in o.apis), None)
        if other and api not in schema.apis:
            message = f"kube-apiserver {schema.minor} has no API {api}; it exists in {other.minor}"
            yield Problem(path, message, "remove it", related_paths=(("kubernetesVersion",),))


def _unknown(path: FieldPath, component: str, name: str, schema: Schema) -> Problem:
    known = schema.flags[component]
    message = f"{component} {schema.minor} has no flag --{name}"
    for other in component_schema.other_schemas(schema):
        if name in other.flags[component]:
            message = f"{message}; it exists in {other.minor}"
            return Problem(path, message, "remove it", related_paths=(("kubernetesVersion",),))
    return Problem(path, message, Suggestion(name, tuple(known), "remove it"))


def _is_integer(text: str) -> bool:
    try:
        int(text, 0 if text.lstrip("+-")[1:2].isalpha() else 10)
    except ValueError:
        return False
    return True


def _is_number(text: str) -> bool:
    try:
        float(text)
    except ValueError:
        return False
    return True


_BOOLEANS = ("1", "t", "T", "true", "TRUE", "True", "0", "f", "F", "false", "FALSE", "False")
_INTEGER = (_is_integer, "a whole number")
_VALUE_TYPES: Mapping[str, tuple[Callable[[str], bool], str]] = {
    "bool": (lambda text: text in _BOOLEANS, "true or false"),
    "duration": (lambda text: syntax.parse_go_duration(text) is not None, "a duration like 30s or 1h30m"),
    **dict.fromkeys(("int", "int32", "int64", "uint", "uint8", "uint16", "uint32", "uint64"), _INTEGER),
    **dict.fromkeys(("float32", "float64"), (_is_number, "a number")),
}  # fmt: skip
"""Value checks by the Go type of a flag. Values of other types are not checked."""

_CHOICES: Mapping[str, Callable[[Schema], Iterable[str]]] = {
    "enable-admission-plugins": lambda schema: schema.admission_plugins,
    "disable-admission-plugins": lambda schema: schema.admission_plugins,
    "tls-cipher-suites": lambda schema: schema.tls_cipher_suites,
    "tls-min-version": lambda schema: schema.tls_versions,
    "show-hidden-metrics-for-version": lambda schema: (schema.previous_minor,),
}
"""Flags whose value is a list of known words."""


def _controllers(path: FieldPath, value: str, schema: Schema) -> Iterator[Problem]:
    """Read the list as kube-controller-manager does: the first entry for a controller applies, then `*`."""
    names = {alias: name for name, entry in schema.controllers.items() for alias in (name, *entry.aliases)}
    chosen: dict[str, bool] = {}
    for word in filter(None, (part.strip() for part in value.split(","))):
        name = word.removeprefix("-")
        if name in names:
            chosen.setdefault(names[name], not word.startswith("-"))
        elif word != "*":
            suggestion = Suggestion(name, tuple(names), "`kube-controller-manager --help` lists them")
            yield Problem(
                path, f"kube-controller-manager {schema.minor} has no controller `{name}`", suggestion
            )
    has_star = "*" in value.split(",")
    off = [
        name
        for name in REQUIRED_CONTROLLERS
        if not chosen.get(name, has_star and schema.controllers[name].on)
    ]
    if off:
        fix = "add them, without `-`" if has_star else "add `*`, which stands for all default controllers"
        yield Problem(path, f"the cluster also needs these controllers: {', '.join(off)}", fix)


FLAG_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (_arguments, _kubelet_flags)
