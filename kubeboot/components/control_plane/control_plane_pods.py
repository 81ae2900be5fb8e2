"""kube-apiserver, kube-controller-manager and kube-scheduler: static pods, flags and files."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from typing import Any

from kubeboot.artifacts.api import Catalog
from kubeboot.base import errors, yaml_text
from kubeboot.base.paths import KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR
from kubeboot.components.cluster import default_rbac
from kubeboot.components.control_plane import (
    availability,
    controller_certificates,
    signing_certificate,
    static_pod,
)
from kubeboot.components.control_plane.static_pod import RUNS, EnsureStaticPod, PodReader, StaticPod, Volume
from kubeboot.components.etcd import damaged_data, external_etcd, stacked_etcd
from kubeboot.config import derived, memory, security
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Impact, Part, Step, StepRef, View
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Object, get_if_allowed
from kubeboot.pki import addresses, profiles
from kubeboot.steps import files, pod_logs, restarts, waits
from kubeboot.steps.restarts import INPUTS_ANNOTATION

READY = "control-plane/ready"
RBAC_READY = "control-plane/rights"
API_SERVER = "control-plane/kube-apiserver"
SCHEDULER = "control-plane/kube-scheduler"
_ENDPOINT = "kubeadm.kubernetes.io/kube-apiserver.advertise-address.endpoint"
_CA_DIRECTORIES = (
    ("ca-certs", "/etc/ssl/certs"),
    ("etc-ca-certificates", "/etc/ca-certificates"),
    ("etc-pki-ca-trust", "/etc/pki/ca-trust"),
    ("etc-pki-tls-certs", "/etc/pki/tls/certs"),
    ("usr-local-share-ca-certificates", "/usr/local/share/ca-certificates"),
    ("usr-share-ca-certificates", "/usr/share/ca-certificates"),
)
"""Where distributions keep public CA certificates, for webhooks and OIDC."""


def steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog) -> tuple[Step, ...]:
    """Return the control plane's steps. The API server starts first, so that the others do not crash-loop."""
    pods = (
        api_server_pod(spec, node, catalog.image("kube-apiserver").name),
        controller_manager_pod(spec, catalog.image("kube-controller-manager").name),
        scheduler_pod(spec, catalog.image("kube-scheduler").name),
    )
    api_server, *others = (static_pod.with_patches(pod, spec, node.address) for pod in pods)
    file_steps = api_server_file_steps(spec, node)
    return (
        *file_steps,
        _manifest(node, api_server, Impact.API_GAP, "pki/", *(step.id for step in file_steps)),
        *_waits(spec, node),
        *(
            _manifest(node, pod, Impact.RESTART, RBAC_READY, f"kubeconfig/{pod.name.removeprefix('kube-')}")
            for pod in others
        ),
    )


_MANIFEST_STEPS: Mapping[str, type[EnsureStaticPod]] = {
    "kube-apiserver": EnsureStaticPod,
    "kube-controller-manager": signing_certificate.EnsureControllerManager,
    "kube-scheduler": controller_certificates.EnsureServingPod,
}


def _manifest(node: NodeSettings, pod: StaticPod, impact: Impact, *requires: StepRef) -> Step:
    return _MANIFEST_STEPS[pod.name](
        id=f"control-plane/{pod.name}",
        title=f"Write the {pod.name} static pod manifest",
        on=node.name,
        requires=frozenset(requires),
        triggered_by=frozenset(r for r in requires if r.startswith("kubeconfig/") or r in CONFIG_STEPS),
        part=Part.API_SERVER if pod.name == _API_SERVER else Part.CONTROLLERS,
        impact=impact,
        operation=availability.RestartApiServer(node.address) if pod.name == _API_SERVER else None,
        pod=pod,
        timeout_scale=node.timeout_scale,
        keeps_timeouts=node.keeps_timeouts,
        configures=static_pod.RUNS,
    )


def _waits(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    started = frozenset({API_SERVER, "kubelet/service"}) | stacked_etcd.manifest_refs(spec)
    requires = started | {default_rbac.STEP}
    return (
        default_rbac.step(node.name, started),
        waits.Await(
            id=RBAC_READY,
            title="Wait for the API server's RBAC roles",
            on=node.name,
            requires=requires,
            condition=RbacRolesExist(node.name),
            rollback_on_failure=True,
            cost=3.0,
        ),
        waits.Await(
            id=READY,
            title="Wait for the API server",
            on=node.name,
            requires=requires,
            condition=ApiServerReady(node.name),
            rollback_on_failure=True,
            cost=4.0,
        ),
        *(
            _wait_for_component(node, component)
            for component in ("kube-controller-manager", "kube-scheduler")
        ),
    )


def _wait_for_component(node: NodeSettings, component: str) -> Step:
    return waits.Await(
        id=f"control-plane/{component}-ready",
        title=f"Wait for {component}",
        on=node.name,
        requires=frozenset({f"control-plane/{component}", READY}),
        part=Part.CONTROLLERS,
        condition=restarts.StaticPodReady(node.name, component),
        rollback_on_failure=True,
        cost=2.0,
    )


def api_server_pod(spec: ClusterSpec, node: NodeSettings, image: str) -> StaticPod:
    """Return the kube-apiserver pod, configured for stacked or external etcd."""
    port, name = spec.api_server.bind_port, "kube-apiserver"
    component = derived.api_server(spec)
    pod = StaticPod(
        name,
        image,
        static_pod.build_command(name, api_server_flags(spec, node), component.extra_args),
        port,
        probes=static_pod.build_probes("/livez", "/readyz", "/livez"),
        volumes=(*_ca_volumes(), _PKI_VOLUME, *external_etcd.volumes(spec)),
        requests=(("cpu", "250m"),),
        variables=memory.variables(spec, name),
        inputs=(
            external_etcd.api_server_etcd(spec, node).ca_file,
            f"{PKI_DIR}/sa.key",
            f"{PKI_DIR}/sa.pub",
            *(value for _, value in derived.encryption_flags(spec)),
        ),
        probe_host=node.address,
        annotations=((_ENDPOINT, addresses.join(node.address, port)),),
        capabilities=("NET_BIND_SERVICE",),
    )
    return static_pod.with_user_settings(static_pod.with_idle_probes(pod, spec), component)


def controller_manager_pod(spec: ClusterSpec, image: str) -> StaticPod:
    """Return the kube-controller-manager pod, which signs certificates and tokens."""
    name, component = "kube-controller-manager", derived.controller_manager(spec)
    pod = StaticPod(
        name,
        image,
        static_pod.build_command(name, controller_manager_flags(spec), component.extra_args),
        port=10257,
        probes=static_pod.build_probes("/healthz", None, "/healthz"),
        volumes=(*_ca_volumes(), _PKI_VOLUME, _kubeconfig_volume("controller-manager")),
        requests=(("cpu", "200m"),),
        variables=memory.variables(spec, name),
        inputs=(
            profiles.component_kubeconfig("controller-manager"),
            f"{PKI_DIR}/ca.crt",
            f"{PKI_DIR}/sa.key",
        ),
    )
    return static_pod.with_user_settings(pod, component)


def scheduler_pod(spec: ClusterSpec, image: str) -> StaticPod:
    """Return the kube-scheduler pod."""
    name, component = "kube-scheduler", derived.scheduler(spec)
    pod = StaticPod(
        name,
        image,
        static_pod.build_command(name, _client_flags("scheduler"), component.extra_args),
        port=10259,
        probes=static_pod.build_probes("/livez", "/readyz", "/livez"),
        volumes=(_kubeconfig_volume("scheduler"), _SCHEDULER_CERTIFICATE),
        requests=(("cpu", "100m"),),
        variables=memory.variables(spec, name),
        inputs=(profiles.component_kubeconfig("scheduler"),),
    )
    return static_pod.with_user_settings(static_pod.with_idle_probes(pod, spec), component)


_PKI_VOLUME = Volume("k8s-certs", PKI_DIR, PKI_DIR)
_SCHEDULER_CERTIFICATE = Volume("client-certificate", f"{PKI_DIR}/scheduler", f"{PKI_DIR}/scheduler")
"""A directory is mounted, because a mount of a single file would not show the renewed file."""


def _kubeconfig_volume(name: str) -> Volume:
    path = f"{KUBERNETES_DIR}/{name}.conf"
    return Volume("kubeconfig", profiles.component_kubeconfig(name), path, kind="FileOrCreate")


def _ca_volumes() -> tuple[Volume, ...]:
    return tuple(Volume(name, path, path, optional=True) for name, path in _CA_DIRECTORIES)


# The flags, as kubeadm writes them.


Flags = tuple[tuple[str, str], ...]


def api_server_flags(spec: ClusterSpec, node: NodeSettings) -> Flags:
    """Return kubeadm's flags, without authorization-mode if the user sets authorization-config."""
    user_flags = {argument.name for argument in spec.api_server.extra_args}
    authorization = () if "authorization-config" in user_flags else (("authorization-mode", "Node,RBAC"),)
    return (
        *authorization,
        ("advertise-address", node.address),
        ("allow-privileged", "true"),
        ("client-ca-file", f"{PKI_DIR}/ca.crt"),
        ("enable-admission-plugins", "NodeRestriction"),
        ("enable-bootstrap-token-auth", "true"),
        *external_etcd.flags(external_etcd.api_server_etcd(spec, node)),
        ("kubelet-client-certificate", f"{PKI_DIR}/apiserver-kubelet-client.crt"),
        ("kubelet-client-key", f"{PKI_DIR}/apiserver-kubelet-client.key"),
        ("kubelet-preferred-address-types", "InternalIP,ExternalIP,Hostname"),
        ("proxy-client-cert-file", f"{PKI_DIR}/front-proxy-client.crt"),
        ("proxy-client-key-file", f"{PKI_DIR}/front-proxy-client.key"),
        ("requestheader-allowed-names", "front-proxy-client"),
        ("requestheader-client-ca-file", f"{PKI_DIR}/front-proxy-ca.crt"),
        ("requestheader-extra-headers-prefix", "X-Remote-Extra-"),
        ("requestheader-group-headers", "X-Remote-Group"),
        ("requestheader-username-headers", "X-Remote-User"),
        ("secure-port", str(spec.api_server.bind_port)),
        ("service-account-issuer", f"https://kubernetes.default.svc.{spec.networking.dns_domain}"),
        ("service-account-key-file", f"{PKI_DIR}/sa.pub"),
        ("service-account-signing-key-file", f"{PKI_DIR}/sa.key"),
        ("service-cluster-ip-range", spec.networking.service_subnet),
        ("tls-cert-file", f"{PKI_DIR}/apiserver.crt"),
        ("tls-private-key-file", f"{PKI_DIR}/apiserver.key"),
    )


def controller_manager_flags(spec: ClusterSpec) -> Flags:
    """Return kubeadm's flags with higher client limits. Nodes get pod CIDRs if there is a pod subnet."""
    pods = spec.networking.pod_subnet
    return (
        *_client_flags("controller-manager"),
        *derived.CONTROLLER_MANAGER_FLAGS,
        *((("allocate-node-cidrs", "true"),) if pods else ()),
        ("client-ca-file", f"{PKI_DIR}/ca.crt"),
        *((("cluster-cidr", pods),) if pods else ()),
        ("cluster-name", spec.cluster_name),
        ("cluster-signing-cert-file", f"{PKI_DIR}/ca.crt"),
        ("cluster-signing-key-file", f"{PKI_DIR}/ca.key"),
        ("controllers", "*,bootstrapsigner,tokencleaner"),
        ("requestheader-client-ca-file", f"{PKI_DIR}/front-proxy-ca.crt"),
        ("root-ca-file", f"{PKI_DIR}/ca.crt"),
        ("service-account-private-key-file", f"{PKI_DIR}/sa.key"),
        ("service-cluster-ip-range", spec.networking.service_subnet),
        ("use-service-account-credentials", "true"),
    )


def _client_flags(name: str) -> Flags:
    kubeconfig = f"{KUBERNETES_DIR}/{name}.conf"
    files = ("kubeconfig", "authentication-kubeconfig", "authorization-kubeconfig")
    return (
        ("bind-address", "127.0.0.1"),
        ("leader-elect", "true"),
        *((flag, kubeconfig) for flag in files),
    )


# The API server's other files: audit policy and log directory, admission configuration.

CONFIG_STEPS = frozenset(
    {"control-plane/audit-policy", "control-plane/admission-config", "control-plane/authentication-config"}
)
"""The steps that write files which the API server reads only when it starts."""


def api_server_file_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the audit, admission and authentication files from the user or the profile."""
    files = (
        ("audit-policy", "Write the audit policy", derived.AUDIT_POLICY,
         security.audit_policy(spec)),
        ("admission-config", "Write the admission configuration", derived.ADMISSION_CONFIG,
         security.admission_config(spec)),
        ("authentication-config", "Write the authentication configuration", derived.AUTHENTICATION_CONFIG,
         security.authentication_config(spec)),
    )  # fmt: skip
    written = tuple(_file(node, *row) for row in files if row[-1])
    directory = derived.audit_directory(spec)
    return (*written, *((_audit_log_dir(node, directory),) if directory else ()))


def _file(node: NodeSettings, name: str, title: str, path: str, data: Mapping[str, Any]) -> Step:
    return files.EnsureFile(
        id=f"control-plane/{name}",
        title=title,
        on=node.name,
        requires=frozenset({"trees/"}),
        path=path,
        data=yaml_text.dump(data).encode(),
        mode=0o600,
        reader=PodReader(f"{MANIFEST_DIR}/kube-apiserver.yaml"),
        configures=RUNS,
    )


def _audit_log_dir(node: NodeSettings, directory: str) -> Step:
    return files.EnsureDir(
        id="control-plane/audit-log",
        title="Create the audit log directory",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=directory,
        mode=0o700,
        owns_content=True,
    )


# Wait conditions for this machine's API server.


_API_SERVER = "kube-apiserver"


@dataclasses.dataclass(frozen=True)
class ApiServerReady:
    """This machine's API server is ready, and runs with its current manifest."""

    node: str
    deadline: float = 240.0
    sentence: str = "the API server to be ready"
    was_stopped: bool = False
    """No old process can respond. Its mirror pod remains until the kubelet reaches the API server."""

    def unmet_reason(self, view: View, values: Values) -> str | None:
        problem = self.lacks(view, values)
        if problem is not None or self.was_stopped:
            return problem
        pod = self._mirror_pod(view)
        return None if self._is_current(view.host, pod) else "the API server still runs with its old manifest"

    def lacks(self, view: View, values: Values) -> str | None:
        """Return why the API server is not ready, or None if it is ready."""
        return view.api.readiness_problem()

    def give_up(self, view: View) -> errors.KubebootError | None:
        return restarts.pod_crash_error(view.host, self.node, "kube-apiserver")

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, ("kube-apiserver", "etcd"))

    def fix_damaged_etcd(self, view: View) -> str:
        return damaged_data.fix(view.host)

    def _mirror_pod(self, view: View) -> Object | None:
        """Return the mirror pod, or None if it does not exist or cannot be read yet."""
        return get_if_allowed(view.api, "v1", "Pod", f"{_API_SERVER}-{self.node}", "kube-system")

    def _is_current(self, host: HostView, mirror_pod: Object | None) -> bool:
        """Return whether the running process was started from the current manifest.

        The kubelet replaces the mirror pod while the old process is still responding.
        """
        manifest = host.read(restarts.API_SERVER)
        annotations: Mapping[str, str] = mirror_pod["metadata"].get("annotations", {}) if mirror_pod else {}
        wanted = None if manifest is None else restarts.manifest_inputs(manifest)
        if mirror_pod is not None and annotations.get(INPUTS_ANNOTATION) != wanted:
            return False
        running = [process for process in host.processes() if process.name == _API_SERVER]
        if pod_hash := annotations.get(restarts.POD_HASH):
            return not running or any(pod_hash in process.cgroup for process in running)
        command = tuple(map(str, static_pod.read_container(manifest).get("command", ())))
        return not running or any(process.cmdline == command for process in running)


@dataclasses.dataclass(frozen=True)
class ApiServerServes(ApiServerReady):
    """The API server has created its namespaces. A new one does that two seconds before it is ready."""

    def lacks(self, view: View, values: Values) -> str | None:
        problem = super().lacks(view, values)
        return problem if problem and _FIRST_NAMESPACE.unmet_reason(view, values) else None


@dataclasses.dataclass(frozen=True)
class RbacRolesExist(ApiServerReady):
    """The API server has begun to create its RBAC roles.

    That is about a second before it is ready, and the kubelet needs about a second to start a pod: a
    component whose pod starts now finds an API server that is ready, and its own permissions.
    """

    sentence: str = "the API server to create its RBAC roles"

    def lacks(self, view: View, values: Values) -> str | None:
        return _FIRST_ROLE.unmet_reason(view, values)


_FIRST_NAMESPACE = waits.ObjectExists("v1", "Namespace", "kube-system")
_FIRST_ROLE = waits.ObjectExists(
    "rbac.authorization.k8s.io/v1", "ClusterRole", "system:kube-controller-manager"
)
