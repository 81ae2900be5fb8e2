"""containerd, runc and the CNI plugins; registry mirrors and credentials; images imported in advance."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from kubeboot.artifacts import mirrors, registry
from kubeboot.artifacts.api import Catalog, Image, Source
from kubeboot.base import errors, templating, user_files
from kubeboot.base.paths import KUBELET_DIR
from kubeboot.base.templating import toml_string
from kubeboot.components.cluster import addons
from kubeboot.components.network import network_policies
from kubeboot.components.runtime.external_runtime import service as external_service
from kubeboot.components.runtime.external_runtime.images import EnsureExternalImage
from kubeboot.components.runtime.kept_containerd import unit as kept_unit
from kubeboot.config import endpoint
from kubeboot.config.addons import IMAGE_PREFIX
from kubeboot.config.containerd import CONFIG, CONFIG_DIR, KEPT, UNIT
from kubeboot.config.node import NODE_ROLES, NodeSettings, Role
from kubeboot.config.spec import ClusterSpec, Registry
from kubeboot.engine.step import Blocked, Check, Drift, Ok, Semaphore, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.migrations.artifacts import LATER_IMAGES
from kubeboot.steps import artifacts, units
from kubeboot.steps import files as file_steps

UNIT_FILE = f"/etc/systemd/system/{UNIT}"
SHUTDOWN = "/etc/systemd/system/cri-containerd-.scope.d/10-kubeboot.conf"
SHUTDOWN_TEXT = "[Scope]\nTimeoutStopSec=30s\n"
"""At shutdown, systemd stops all containers at once, and an API server waits for etcd until it is killed,
by default after 90 s. 30 s is the default for pods (terminationGracePeriodSeconds)."""
FILE_LIMIT = "LimitNOFILE=65536:1048576"
"""Pods inherit this. systemd lowers it to its own hard limit where it lacks CAP_SYS_RESOURCE."""
BINARIES = ("containerd", "containerd-shim-runc-v2", "ctr", "runc")
PLUGINS = ("bridge", "loopback", "portmap", "host-local", "flannel")
SERVICE = "runtime/service"
CLIENT = "runtime/binary-ctr"
KEPT_STEP = "runtime/kept"
_KEPT_TEXT = """\
{until}
# Written by `kubeboot adopt`. config.toml is yours: kubeboot does not change it. While the first line is a
# version of Kubernetes, containerd is yours too; the upgrade to the next minor installs kubeboot's.
# Without this file, the next `kubeboot up` replaces both.
"""


def config(node: NodeSettings, catalog: Catalog) -> str:
    """Return config.toml. containerd uses its defaults for everything else."""
    return templating.template(
        "containerd/config.toml.j2",
        sandbox=catalog.image("pause").name,
        runc=catalog.binary("runc").path,
        may_lower_oom_score=node.can_lower_oom_score,
    )


def unit(node: NodeSettings, catalog: Catalog) -> str:
    """Return containerd.service, which is written to /etc and takes precedence over the distribution's.

    The proxies are in the unit itself: a drop-in would stay when they are removed from the configuration.
    """
    return templating.template(
        "systemd/containerd.service.j2",
        containerd=catalog.binary("containerd").path,
        variables=(*node.proxy_variables, *node.memory_variables),
        file_limit=FILE_LIMIT if node.raises_file_limit else "",
        may_lower_oom_score=node.can_lower_oom_score,
    )


def input_digest(node: NodeSettings, catalog: Catalog) -> str:
    """Return the digest of containerd's inputs. Shims and runc are excluded: each pod starts its own."""
    settings = "" if node.keeps_containerd_config else config(node, catalog)
    return file_steps.digest(settings, unit(node, catalog), catalog.binary("containerd").sha256)


def _plugin_steps(
    spec: ClusterSpec, node: NodeSettings, catalog: Catalog, source: Source
) -> tuple[Step, ...]:
    """Return the steps for the CNI plugins. Other pod networks install their own versions of most."""
    is_shared = node.keeps_containerd or not spec.networking.traits.uses_bridge
    unused = endpoint.unused_components(spec)
    return tuple(
        artifacts.binary_step(f"runtime/{name}", node, catalog, source, name, is_shared=is_shared)
        for name in (f"cni-{plugin}" for plugin in PLUGINS)
        if name not in unused
    )


def steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog, source: Source) -> tuple[Step, ...]:
    """Return the steps for the binaries, files and service. The service does not wait for CNI plugins."""
    plugins = _plugin_steps(spec, node, catalog, source)
    if node.cri_socket:
        return (*plugins, *external_service.steps(node))
    if node.keeps_containerd:
        return (*plugins, *_kept_steps(spec, node, catalog, source))
    reader = units.UnitReader(UNIT, input_digest(node, catalog))
    readers = {"containerd": reader}
    binaries = tuple(
        artifacts.binary_step(f"runtime/binary-{n}", node, catalog, source, n, readers.get(n))
        for n in BINARIES
    )
    files = _files(node, catalog, reader)
    ids = frozenset(step.id for step in (*binaries, *files))
    service = units.EnsureUnit(
        id=SERVICE,
        title="Run containerd",
        on=node.name,
        requires=ids | {"kernel/module-overlay"},
        triggered_by=ids & {"runtime/binary-containerd", "runtime/unit", "runtime/config"},
        unit=UNIT,
        digest=reader.digest,
    )
    return (*binaries, *plugins, *files, service)


def _kept_steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog, source: Source) -> tuple[Step, ...]:
    """Return the steps for a user-managed containerd. kubeboot adds its ctr: older ones lack flags."""
    service = units.EnsureRunning(
        id=SERVICE, title="Run containerd", on=node.name, requires=frozenset({CLIENT, KEPT_STEP}), unit=UNIT
    )
    client = artifacts.binary_step(CLIENT, node, catalog, source, "ctr")
    return (
        client,
        _kept_file(node, spec.kubernetes_version, "trees/"),
        _shutdown_file(node, "trees/"),
        service,
    )


def _kept_file(node: NodeSettings, until: str, requires: str) -> Step:
    return file_steps.EnsureFile(
        id=KEPT_STEP,
        title="Record which parts of containerd are user-managed",
        on=node.name,
        requires=frozenset({requires}),
        path=KEPT,
        data=_KEPT_TEXT.format(until=until).encode(),
    )


def _kept_unit(node: NodeSettings, catalog: Catalog) -> Step:
    return kept_unit.KeepUnitSettings(
        id=kept_unit.STEP,
        title="Keep the settings of containerd's former unit",
        on=node.name,
        requires=frozenset({"trees/"}),
        unit=unit(node, catalog).encode(),
    )


def _shutdown_file(node: NodeSettings, requires: str) -> Step:
    return file_steps.EnsureFile(
        id="runtime/shutdown",
        title="Limit how long containers delay a shutdown",
        on=node.name,
        requires=frozenset({requires}),
        path=SHUTDOWN,
        data=SHUTDOWN_TEXT.encode(),
    )


def _files(node: NodeSettings, catalog: Catalog, reader: units.UnitReader) -> tuple[Step, ...]:
    needs_unit = frozenset({"runtime/unit"})
    own_config = file_steps.EnsureFile(
        id="runtime/config",
        title="Write containerd's configuration",
        on=node.name,
        requires=needs_unit,
        path=CONFIG,
        data=config(node, catalog).encode(),
        reader=reader,
    )
    kept = (_kept_unit(node, catalog),) if node.keeps_containerd_config else ()
    return (
        *kept,
        file_steps.EnsureUnitFile(
            id="runtime/unit",
            title="Write containerd's unit",
            on=node.name,
            requires=frozenset({"trees/", *(step.id for step in kept)}),
            path=UNIT_FILE,
            data=unit(node, catalog).encode(),
            unit=UNIT,
            reader=reader,
        ),
        _kept_file(node, "config.toml", "runtime/unit") if node.keeps_containerd_config else own_config,
        _shutdown_file(node, "runtime/unit"),
        artifacts.inputs_step("runtime/inputs", node, UNIT, reader.digest, needs_unit),
    )


# Registry mirrors and credentials. Neither needs a restart: containerd reads hosts.toml at every pull, the
# kubelet config.json within five minutes.

CERTS = f"{CONFIG_DIR}/certs.d"
KUBELET_CREDENTIALS = f"{KUBELET_DIR}/config.json"
MODE = 0o600
_CREDENTIALS_STEP = "runtime/registry-credentials"
_AUTHORIZATION = "header = { Authorization = "
_NO_LOGINS = registry.Credentials()


def hosts_toml(entry: Registry, credentials: registry.Credentials = _NO_LOGINS) -> str:
    """Return a registry's hosts.toml: its mirrors in order, then the registry or its replacement.

    The kubelet selects a login by the image's name, so it never finds that of a mirror or a replacement.
    """
    lines = ["# Written by kubeboot, from `registries` in the cluster's configuration."]
    if entry.server is not None:
        lines += [f"server = {toml_string(_api(entry.server))}", "override_path = true"]
        lines += _login(entry.server, credentials)
    if entry.ca_file is not None:
        lines.append(f"ca = {toml_string(entry.ca_file)}")
    for mirror in entry.mirrors:
        lines += ["", *_host(mirror, entry.ca_file), *(f"  {each}" for each in _login(mirror, credentials))]
    return "\n".join(lines) + "\n"


def _host(mirror: str, ca_file: str | None) -> Iterator[str]:
    yield f"[host.{toml_string(_api(mirror))}]"
    yield '  capabilities = ["pull", "resolve"]'
    yield "  override_path = true"
    if ca_file is not None:
        yield f"  ca = {toml_string(ca_file)}"


def _login(url: str, credentials: registry.Credentials) -> Iterator[str]:
    """containerd sends this header only to the server itself, and to the token server that it names."""
    host, _, path = _api(url).partition("://")[2].partition("/")
    login = credentials.find(host, path.partition("/")[2])
    if login and login.password and not login.identity_token:
        yield f"{_AUTHORIZATION}{toml_string(login.basic)} }}"


def _api(url: str) -> str:
    """Return the URL of the registry API, with the mirror's path after /v2."""
    return mirrors.registry_api_url(url).rstrip("/")


class EnsureCredentials(file_steps.FileStep):
    """The kubelet's file of registry credentials, whose content is never shown."""

    source: str
    path: str = KUBELET_CREDENTIALS

    def check(self, view: View, values: Values) -> Check:
        credentials, stat = view.host.read(self.source), view.host.stat(self.path)
        if credentials is None and stat is None:
            hint = "copy it to this machine, or change registryCredentialsFile"
            return Blocked(
                f"the registry credentials file {self.source} does not exist", hint, file=self.source
            )
        if credentials is not None and (problem := registry.kubelet_problem(credentials)):
            return Blocked(
                f"registry credentials {self.source} {problem}", registry.PODMAN_LOGIN, file=self.source
            )
        if stat is None:
            return Drift(f"copy {self.source} to {self.path}", "create")
        if credentials is not None and view.host.read(self.path) != _as_utf_8(credentials):
            return Drift(f"copy {self.source} to {self.path}", "change")
        mode_drift = file_steps.describe_mode_drift(stat, MODE, "root:root")
        return Drift(f"{self.path}: {mode_drift}", "change") if mode_drift else Ok()

    def apply(self, target: Target, values: Values) -> None:
        data = target.view.host.read(self.source)
        if data is not None:
            target.host.write(self.path, _as_utf_8(data), MODE)
        target.host.chmod(self.path, MODE)


def _as_utf_8(data: bytes) -> bytes:
    """The kubelet reads JSON only as UTF-8 without a byte order mark."""
    return user_files.decode(data).encode()


class EnsureHostsWithLogins(file_steps.FileStep):
    """A registry's hosts.toml, with the logins that the machine's credentials file has for its servers."""

    entry: Registry
    source: str

    def exact_file(self) -> str | None:
        return self.path

    def check(self, view: View, values: Values) -> Check:
        return self._file(view.host).check(view, values)

    def undo(self, view: View) -> Sequence[Undo]:
        return self._file(view.host).undo(view)

    def apply(self, target: Target, values: Values) -> None:
        self._file(target.host).apply(target, values)

    def _file(self, host: HostView) -> EnsureHosts:
        """Like the kubelet, containerd keeps its logins if the source is missing or unusable."""
        files = filter(None, (host.read(path) for path in (self.source, KUBELET_CREDENTIALS)))
        usable = (registry.parse(data) for data in files if not registry.kubelet_problem(data))
        text = hosts_toml(self.entry, next(usable, _NO_LOGINS))
        mode = MODE if _AUTHORIZATION in text else 0o644
        return EnsureHosts(
            id=self.id, title=self.title, on=self.on, path=self.path, data=text.encode(), mode=mode
        )


class EnsureHosts(file_steps.EnsureFile):
    """A registry's hosts.toml. There is no diff if its former or its new content has a login."""

    def _diff(self, old: bytes) -> str | None:
        return None if _AUTHORIZATION.encode() in old + self.data else super()._diff(old)


def _hosts_step(entry: Registry, node: NodeSettings, credentials_file: str | None) -> Step:
    fields: dict[str, Any] = {
        "id": f"runtime/registry-{entry.host.replace(':', '_')}",
        "title": f"Configure registry mirrors for {entry.host}",
        "on": node.name,
        "requires": frozenset({"trees/"}),
        "path": f"{CERTS}/{entry.host}/hosts.toml",
    }
    if credentials_file is None:
        return EnsureHosts(data=hosts_toml(entry).encode(), **fields)
    after = frozenset({_CREDENTIALS_STEP})
    return EnsureHostsWithLogins(entry=entry, source=credentials_file, after=after, **fields)


def registry_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for each registry's hosts.toml, and for the credentials if there are any."""
    entries = () if node.cri_socket else spec.registries
    files = tuple(_hosts_step(entry, node, spec.registry_credentials_file) for entry in entries)
    if spec.registry_credentials_file is None:
        return files
    credentials = EnsureCredentials(
        id=_CREDENTIALS_STEP,
        title="Install the kubelet's registry credentials",
        on=node.name,
        requires=frozenset({"trees/"}),
        source=spec.registry_credentials_file,
    )
    return (*files, credentials)


# The cluster's images, imported before the kubelet needs them.

CONTROL_PLANE_IMAGES = tuple(
    dict.fromkeys(
        (
            "pause",
            "etcd",
            "kube-apiserver",
            "haproxy",
            "kube-controller-manager",
            "kube-scheduler",
            *addons.IMAGES,
        )
    )
)
ETCD_IMAGES = ("pause", "etcd")
LOAD_BALANCER_IMAGES = ("pause", "haproxy")
WORKER_IMAGES = tuple(dict.fromkeys(("pause", "haproxy", *addons.IMAGES)))
LOOK = "images/look"
EXTRA_IMAGES = ("httpd",)
"""Imported if the source has them, and not pinned: the kubelet may remove them."""

PARALLEL_IMPORTS = 2
"""Concurrent imports. With all at once, the image that is needed first takes 8.3 s instead of 3.7 s."""
BYTES_PER_SECOND = 100e6

_BY_ROLE: Mapping[Role, tuple[str, ...]] = {
    "control_plane": CONTROL_PLANE_IMAGES,
    "worker": WORKER_IMAGES,
    "load_balancer": LOAD_BALANCER_IMAGES,
    "etcd": ETCD_IMAGES,
}


_SETTINGS: Mapping[str, str] = {
    "keepalived": "loadBalancer.virtualIP",
    "flannel": "`networking: {podNetwork: flannel}`",
    "kube-proxy": "`networking: {kubeProxy: true}`",
}
"""The settings that add an optional image to a bundle."""


def runs_image(spec: ClusterSpec, role: Role, component: str) -> bool:
    """Return whether a machine of this role gets the image of a component."""
    return component in _components(spec, role) or _is_extra(role, component)


def _components(spec: ClusterSpec, role: Role) -> list[str]:
    is_used = {
        "haproxy": endpoint.runs_haproxy(spec, role),
        "keepalived": endpoint.runs_keepalived(spec, role),
        "etcd": role == "etcd" or spec.etcd.external is None,
        network_policies.NAME: network_policies.is_used(spec),
        **dict.fromkeys(endpoint.unused_components(spec), False),
    }
    return [name for name in (*_BY_ROLE[role], "keepalived") if is_used.get(name, True)]


def _is_extra(role: Role, component: str) -> bool:
    """Machines with a Node get the images of all addons that the source has, which are the enabled ones."""
    return role in NODE_ROLES and (component in EXTRA_IMAGES or component.startswith(IMAGE_PREFIX))


def required_images(spec: ClusterSpec, role: Role, catalog: Catalog) -> tuple[Image, ...]:
    """Return the images for a machine of this role. Raises an error if the source lacks a required one."""
    components = [
        name for name in _components(spec, role) if name not in LATER_IMAGES or catalog.has_image(name)
    ]
    for name in components:
        if name in _SETTINGS and not catalog.has_image(name):
            raise errors.ConfigInvalid(
                f"the source of binaries and images has no image for {name}",
                hint=f"set {_SETTINGS[name]} in FILE and run `kubeboot bundle create --config FILE`",
                reason="KB_ARTIFACT",
            )
    extra_images = (image for image in catalog.images if _is_extra(role, image.component))
    return (*(catalog.image(component) for component in components), *extra_images)


def image_steps(spec: ClusterSpec, node: NodeSettings, catalog: Catalog, source: Source) -> tuple[Step, ...]:
    """Return a step that lists the images and one for each import, the most urgently needed first."""
    images = required_images(spec, node.role, catalog)
    if node.cri_socket:
        return external_image_steps(images, node.name, source, spec, node.cri_socket)
    return import_steps(images, node.name, source)


def external_image_steps(
    images: Iterable[Image], on: str, source: Source, spec: ClusterSpec, cri_socket: str
) -> tuple[Step, ...]:
    """Return the steps that provide these images in an external runtime."""
    images, credentials = tuple(images), spec.registry_credentials_file
    slots = assign_lanes(images)
    return tuple(
        EnsureExternalImage(
            id=f"images/{image.component}",
            title=f"Pull or load {image.name}",
            on=on,
            requires=frozenset({SERVICE, artifacts.VERIFY_STEP}),
            semaphores=frozenset({slots[image.component]}),
            cost=_seconds(image),
            image=image,
            source=source,
            endpoint=cri_socket,
            is_offline=spec.artifacts.is_offline,
            is_optional=_is_extra("worker", image.component),
            credentials_files=(credentials, KUBELET_CREDENTIALS) if credentials else (KUBELET_CREDENTIALS,),
        )
        for image in images
    )


def import_steps(images: Iterable[Image], on: str, source: Source) -> tuple[Step, ...]:
    """Return the steps that import these images on a machine."""
    images = tuple(images)
    slots = assign_lanes(images)
    lookup = artifacts.ListImages(
        id=LOOK, title="List the images in containerd", on=on, requires=frozenset({SERVICE})
    )
    imports = tuple(
        artifacts.EnsureImage(
            id=f"images/{image.component}",
            title=f"Import {image.name}",
            on=on,
            requires=frozenset({LOOK, artifacts.VERIFY_STEP}),
            semaphores=frozenset({slots[image.component]}),
            cost=_seconds(image),
            image=image,
            source=source,
            pinned=image.component not in EXTRA_IMAGES,
        )
        for image in images
    )
    return (lookup, *imports)


def assign_lanes(images: Iterable[Image]) -> Mapping[str, Semaphore]:
    """Assign each component a slot among the parallel imports, balancing the load across the slots."""
    loads = dict.fromkeys(
        (Semaphore("host", f"import-{number}") for number in range(1, PARALLEL_IMPORTS + 1)), 0.0
    )
    slots: dict[str, Semaphore] = {}
    for image in images:
        slots[image.component] = emptiest = min(loads, key=lambda slot: loads[slot])
        loads[emptiest] += _seconds(image)
    return slots


def _seconds(image: Image) -> float:
    return 0.1 + image.size / BYTES_PER_SECOND
