"""haproxy on every machine: its static pod, its configuration, and the updater of its server list."""

from __future__ import annotations

import contextlib
import dataclasses
import re
import signal
from collections.abc import Container, Iterable, Sequence

from kubeboot.artifacts.api import Catalog
from kubeboot.base import templating, waiting
from kubeboot.base.paths import KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR
from kubeboot.components.control_plane import static_pod
from kubeboot.components.control_plane.static_pod import EnsureStaticPod, Probe, StaticPod, Volume
from kubeboot.components.load_balancer import haproxy_machine
from kubeboot.config import endpoint, memory
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Check, Drift, Ok, Step, StepRef, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed, HostTarget, HostView
from kubeboot.kube.clients import client
from kubeboot.kube.clients.http import Endpoint
from kubeboot.kube.objects.cluster import NodeInfo
from kubeboot.migrations import former_wording
from kubeboot.pki import addresses
from kubeboot.pki.addresses import loopback
from kubeboot.pki.profiles import SERVER_NAME
from kubeboot.steps import files, pod_logs, restarts, waits
from kubeboot.steps.node_service import Helper, NodeService

Backend = tuple[str, str, int]
"""An API server: its node's name, address and port."""

CONFIG = f"{KUBERNETES_DIR}/haproxy/haproxy.cfg"
"""haproxy's configuration: the base file and the servers."""
BASE_CONFIG = f"{KUBERNETES_DIR}/haproxy/haproxy.base.cfg"
"""The configuration without the servers."""
RUN_DIR = "/run/haproxy"
MAX_CONNECTIONS = 4000
CA = f"{PKI_DIR}/ca.crt"
_SERVER_LINE = b"    server "
USER = 99
"""The user in upstream's image; any user other than root works."""
_TIMES = {"connect": 500, "look": 1000, "inter": 1000, "fastinter": 250, "downinter": 500}
"""haproxy's timeouts and intervals in milliseconds: to connect, for a check's response, between checks.

With a check every second, of which three must fail, a hung API server is out of use within 4 s."""
_CHECK_TIMEOUT = re.compile(rb"^    timeout check (\d{1,9})(ms|s)$", re.MULTILINE)
_ONLY_SERVER = b"    default-server fall 10"
"""Precedes the server line if there is only one server: a slow API server is better than none."""
_ONLY_SERVER_INTERVAL = 5000
"""In milliseconds. It must not shorten a scaled interval, which also limits a check's TLS handshake."""


def health_port(spec: ClusterSpec) -> int:
    """Return the port of haproxy's health check on the loopback address."""
    return spec.load_balancer.port + 1


def config(spec: ClusterSpec, node: NodeSettings, current: bytes | None = None) -> str:
    """Return this machine's haproxy.base.cfg. A control plane prefers its own API server while it is ready.

    The `current` file keeps its wording, and longer timeouts from an earlier --timeout-scale.
    """
    local = node.role == "control_plane"
    is_kept = node.keeps_timeouts and _CHECK_TIMEOUT.search(current or b"")
    scale = round(max(1.0, 1.0 if is_kept else node.timeout_scale, _read_scale(current or b"")), 3)
    text = templating.template(
        "haproxy/haproxy.cfg.j2",
        maxconn=MAX_CONNECTIONS,
        binds=_listen_addresses(spec, node),
        local=local,
        ca_file=CA,
        # a slow machine needs more time: otherwise all its servers would seem to be down
        times={name: _format_time(milliseconds * scale) for name, milliseconds in _TIMES.items()},
        virtual=endpoint.runs_keepalived(spec, node.role),
        health=addresses.join(loopback(node.address), health_port(spec)),
    )
    return current.decode() if current and former_wording.is_same(current, text) else text


def _read_scale(config: bytes) -> float:
    """Return the --timeout-scale with which a configuration was written."""
    found = _CHECK_TIMEOUT.search(config)
    return int(found[1]) * (1000 if found[2] == b"s" else 1) / _TIMES["look"] if found else 1.0


def _format_time(milliseconds: float) -> str:
    """Format a duration in haproxy's syntax."""
    rounded = round(milliseconds)
    return f"{rounded}ms" if rounded % 1000 else f"{rounded // 1000}s"


def render_servers(node: NodeSettings, backends: Sequence[Backend], existing: Sequence[str] = ()) -> str:
    """Return the server lines in the same form as the updater writes them.

    Existing servers keep their order, and only this machine's own is added: the updater adds the others
    within a minute. It reads them from the API through these servers, so all `backends` are added where
    none of the existing servers is among them.
    """
    own = {addresses.join(address, port) for name, address, port in backends if name == node.name}
    known = {addresses.join(address, port) for _, address, port in backends}
    needed = own if known & {*existing} else known
    new = sorted(needed - {*existing}, key=lambda server: (server not in own, server))
    servers = (*existing, *new)
    return _render_lines(servers, own if node.role == "control_plane" else servers)


def _render_lines(servers: Sequence[str], preferred: Container[str]) -> str:
    return "".join(server_line(server, "" if server in preferred else " backup") for server in servers)


def with_servers(base: bytes, lines: str) -> bytes:
    """Return haproxy.cfg, from the base configuration and the server lines."""
    if lines.count("\n") == 1:
        is_longer = _TIMES["inter"] * _read_scale(base) > _ONLY_SERVER_INTERVAL
        interval = "" if is_longer else f" inter {_format_time(_ONLY_SERVER_INTERVAL)}"
        base += _ONLY_SERVER + f"{interval}\n".encode()
    return base + lines.encode()


def server_line(server: str, mark: str = "") -> str:
    """Return the haproxy line for one API server (address and port)."""
    name = server.replace("[", "").replace("]", "")
    return f"    server {name} {server}{mark}\n"


def parse_servers(config: bytes) -> tuple[str, ...]:
    """Return the servers in a haproxy.cfg, without duplicates and invalid addresses."""
    lines = (line.decode(errors="replace") for line in config.splitlines() if line.startswith(_SERVER_LINE))
    fields = map(str.split, lines)
    return tuple(
        dict.fromkeys(
            field[2] for field in fields if len(field) > 2 and addresses.is_address_and_port(field[2])
        )
    )


def read_api_servers(view: HostView) -> tuple[tuple[str, int], ...]:
    """Return the API servers (address and port) in this machine's haproxy.cfg."""
    return tuple(addresses.split(where, 6443) for where in parse_servers(view.read(CONFIG) or b""))


def _listen_addresses(spec: ClusterSpec, node: NodeSettings) -> tuple[str, ...]:
    """Return the bind addresses, with IPv6 only if the cluster uses it: some kernels have no IPv6."""
    port = spec.load_balancer.port
    if node.role == "worker":
        return (f"127.0.0.1:{port}",)
    return (f":::{port} v4v6",) if ":" in f"{node.address}{node.ipv6_address}" else (f"*:{port}",)


# The updater of the server list: a timer, and a script with the kubelet's credentials or its own token.

SCRIPT = "/usr/local/lib/kubeboot/backends"
TIMER = "kubeboot-backends.timer"
SERVICE = "kubeboot-backends.service"
STATE = "/run/kubeboot-backends"
"""The updater's state: since when an address has been missing, and which configuration haproxy has loaded."""
UNNAMED_SERVERS = f"{STATE}/missing"
"""The servers in haproxy's list that the cluster no longer lists, and since when."""
_UPDATER = NodeService(
    purpose="updates haproxy's list of API servers",
    script=SCRIPT,
    service=SERVICE,
    trigger=TIMER,
    script_step="load-balancer/backends",
    service_step="load-balancer/backends-service",
    trigger_step="load-balancer/backends-timer",
    start_step="load-balancer/timer",
)


def updater_settings(spec: ClusterSpec, node: NodeSettings) -> tuple[tuple[str, str], ...]:
    """Return the script's variables: the Node and the option for other servers, or its own credentials."""
    if node.role != "load_balancer":
        return (("OTHERS", "backup" if node.role == "control_plane" else ""), ("NODE", node.name))
    return (
        ("KUBECONFIG", haproxy_machine.KUBECONFIG),
        ("TOKEN", haproxy_machine.TOKEN),
        ("TOKEN_HOURS", str(spec.certificates.validity_days * 24)),
    )


def updater_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the steps for the script and its units. The timer starts once the credentials exist."""
    state = files.EnsureDataDir(
        id="load-balancer/backends-state",
        title="Create the state directory of the haproxy updater",
        on=node.name,
        requires=frozenset({"trees/"}),
        path=STATE,
    )
    credentials = "kubeconfig/load-balancer" if node.role == "load_balancer" else "kubeconfig/kubelet"
    second = _second_script(node)
    *written, timer = _UPDATER.triggered_steps(
        node.name,
        templating.read("haproxy/backends.sh"),
        {"settings": updater_settings(spec, node), "second_script": second.path},
        helpers=(second,),
        requires={state.id, "kubelet/kubectl", "kubelet/service", credentials},
    )
    return (*written, state, timer)


def _second_script(node: NodeSettings) -> Helper:
    """Return the other script that the timer runs, because it also needs the API once a minute."""
    if node.role == "load_balancer":
        script = templating.read("haproxy/renew-token.sh")
        return Helper("load-balancer/renew-token", "renew-token", "renews the machine's token", script)
    script = templating.template("os/report-reboot.sh.j2")
    return Helper("load-balancer/report-reboot", "report-reboot", "reports pending reboots", script)


SERVERS = "load-balancer/servers"
MANIFEST = "load-balancer/manifest"
READY = "load-balancer/ready"
RELOAD_PENDING = f"{STATE}/reload-pending"
"""Exists from before a step changes the configuration until haproxy has been signalled."""
LOADED = f"{STATE}/loaded"


def steps(
    spec: ClusterSpec, node: NodeSettings, backends: Sequence[Backend], catalog: Catalog
) -> tuple[Step, ...]:
    """Return the steps for the configuration, the static pod and the updater, if the machine has haproxy."""
    if not endpoint.runs_haproxy(spec, node.role):
        return ()
    return (
        EnsureBaseConfig(
            id="load-balancer/config",
            title="Write haproxy's configuration",
            on=node.name,
            requires=frozenset({"trees/"}),
            path=BASE_CONFIG,
            data=config(spec, node).encode(),
            spec=spec,
            node=node,
        ),
        EnsureServers(
            id=SERVERS,
            title="Write haproxy's list of API servers",
            on=node.name,
            requires=frozenset({"load-balancer/config"}),
            after=frozenset({"load-balancer/backends", "load-balancer/backends-service"}),  # it starts them
            path=CONFIG,
            spec=spec,
            node=node,
            backends=tuple(backends),
        ),
        EnsurePod(
            id=MANIFEST,
            title="Write the haproxy static pod manifest",
            on=node.name,
            requires=frozenset({SERVERS, "pki/"}),
            pod=pod(spec, node, catalog.image("haproxy").name),
            spec=spec,
            node=node,
        ),
        *updater_steps(spec, node),
    )


def ready_steps(spec: ClusterSpec, node: NodeSettings, api_ready: StepRef) -> tuple[Step, ...]:
    """Return the wait for haproxy on a control plane. A change restarts it, and administrators use it."""
    ready = waits.Await(
        id=READY,
        title="Wait for haproxy",
        on=node.name,
        requires=frozenset({MANIFEST, api_ready}),
        condition=restarts.StaticPodReady(node.name, "haproxy"),
        cost=2.0,
    )
    return (ready,) if endpoint.runs_haproxy(spec, node.role) else ()


class EnsureBaseConfig(files.EnsureFile):
    """haproxy.base.cfg. Longer timeouts in the existing file are kept."""

    spec: ClusterSpec = dataclasses.field(repr=False)
    node: NodeSettings

    def check(self, view: View, values: Values) -> Check:
        return files.EnsureFile.check(self._with_times(view), view, values)

    def undo(self, view: View) -> Sequence[Undo]:
        return files.EnsureFile.undo(self._with_times(view), view)

    def apply(self, target: Target, values: Values) -> None:
        files.EnsureFile.apply(self._with_times(target.view), target, values)

    def _with_times(self, view: View) -> files.EnsureFile:
        return dataclasses.replace(self, data=config(self.spec, self.node, _read_base(view.host)).encode())


class EnsurePod(EnsureStaticPod):
    """haproxy's manifest, with the digest of the base configuration that keeps those timeouts."""

    spec: ClusterSpec = dataclasses.field(repr=False)
    node: NodeSettings

    def pod_on(self, host: HostView) -> StaticPod:
        base = config(self.spec, self.node, _read_base(host))
        return dataclasses.replace(self.pod, annotations=_annotations(base))


def _annotations(base: str) -> tuple[tuple[str, str], ...]:
    return (("kubeboot.io/config", files.digest(base)[:32]),)


def _read_base(host: HostView) -> bytes | None:
    stat = host.stat(BASE_CONFIG)
    return host.read(BASE_CONFIG) if stat and stat.kind == "file" else None


class EnsureServers(files.FileStep):
    """haproxy.cfg with its base and servers. haproxy reloads it without closing connections."""

    spec: ClusterSpec = dataclasses.field(repr=False)
    node: NodeSettings
    backends: tuple[Backend, ...]
    required: tuple[str, ...] = ()
    """Servers that an existing list gets at once, instead of from the updater."""

    def check(self, view: View, values: Values) -> Check:
        current = view.host.read(self.path)
        wanted = self._wanted(view.host, current)
        if current == wanted:
            stat = view.host.stat(self.path)
            mode_drift = files.describe_mode_drift(stat, 0o644, "root:root") if stat else None
            if mode_drift:
                return Drift(f"{self.path}: {mode_drift}", "change", no_impact=True)
            return _check_reloaded(view.host)
        summary = f"change {self.path}" if current else f"create {self.path}"
        diff = files.unified_diff(self.path, current or b"", wanted)
        return Drift(summary, "change" if current else "create", diff)

    def apply(self, target: Target, values: Values) -> None:
        """Remove the record of the loaded configuration first, so that haproxy reloads in any case."""
        host = target.host
        current, was_interrupted = host.read(self.path), host.stat(RELOAD_PENDING) is not None
        wanted, has_updater = self._wanted(host, current), host.unit(TIMER).active == "active"
        if host.stat(LOADED):
            host.remove(LOADED)
        if current:
            host.write(RELOAD_PENDING, b"")
        host.write(self.path, wanted)
        is_reloaded = has_updater and _run_updater(host)
        if was_interrupted or (current and not is_reloaded):
            _finish_reload(host)
        elif current:
            host.remove(RELOAD_PENDING)

    def _wanted(self, host: HostView, current: bytes | None) -> bytes:
        listed = dict.fromkeys((*parse_servers(current), *self.required) if current else ())
        servers = render_servers(self.node, self.backends, tuple(listed))
        return with_servers(config(self.spec, self.node, _read_base(host)).encode(), servers)


def _run_updater(host: HostTarget) -> bool:
    """Return whether the updater has succeeded. It can time out while the API server restarts."""
    if host.unit(SERVICE).stale:
        host.daemon_reload()
    try:
        host.start(SERVICE)
    except CommandFailed:
        return False
    return True


def with_all_servers(plan: Plan, nodes: Iterable[NodeInfo]) -> Plan:
    """Return the plan such that it leaves no control plane to the updater.

    A server without a Node is not required, because the cluster still lists a removed one for some seconds.
    """
    planes = {address for node in nodes if node.control_plane for address in node.addresses}

    def complete(step: EnsureServers) -> Step:
        servers = (addresses.join(address, port) for _, address, port in step.backends if address in planes)
        return dataclasses.replace(step, required=tuple(servers))

    steps = (complete(step) if isinstance(step, EnsureServers) else step for step in plan.steps)
    return dataclasses.replace(plan, steps=tuple(steps))


class UpdateServers(Step):
    """Changes only the servers of an existing haproxy.cfg, when control planes have joined or left."""

    servers: tuple[str, ...]
    removed: frozenset[str] = frozenset()
    """The addresses of the machines that have left."""
    own: str | None = None
    """The server that a control plane prefers."""
    converges = False  # the updater adds a removed server again while the cluster still lists it

    def check(self, view: View, values: Values) -> Check:
        listed = parse_servers(view.host.read(CONFIG) or b"")
        wanted = self._wanted(listed)
        if not listed or not wanted:
            return Ok()
        if wanted == listed:
            return _check_reloaded(view.host)
        return Drift(f"list {', '.join(wanted)} in {CONFIG}", "change")

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, CONFIG)

    def apply(self, target: Target, values: Values) -> None:
        current = target.host.read(CONFIG) or b""
        base = current.partition(_SERVER_LINE)[0].partition(_ONLY_SERVER)[0]
        servers = self._wanted(parse_servers(current))
        lines = _render_lines(servers, {self.own} if self.own else servers)
        write_and_reload(target.host, with_servers(base, lines))

    def _wanted(self, listed: Sequence[str]) -> tuple[str, ...]:
        known = dict.fromkeys((*listed, *self.servers))
        return tuple(s for s in known if s in self.servers or addresses.host_of(s) not in self.removed)


def write_and_reload(host: HostTarget, data: bytes) -> None:
    """Replace haproxy.cfg and reload haproxy. `_check_reloaded` detects an interruption between the two."""
    host.write(RELOAD_PENDING, b"")
    host.write(CONFIG, data)
    _finish_reload(host)


def _finish_reload(host: HostTarget) -> None:
    reload(host)
    host.remove(RELOAD_PENDING)


def _check_reloaded(host: HostView) -> Check:
    """Report the reload that an interrupted run has missed."""
    return Drift("reload haproxy", "change") if host.stat(RELOAD_PENDING) else Ok()


def reload(host: HostTarget) -> None:
    """Make haproxy read its configuration. Unlike the updater, this does not ask the API for servers."""
    pids = {each.pid for each in host.processes() if each.name == "haproxy" and CONFIG in each.cmdline}
    for pid in pids:
        parent = re.search(rb"^PPid:\s*(\d+)", host.read(f"/proc/{pid}/status") or b"", re.MULTILINE)
        is_master = parent is not None and int(parent[1]) not in pids
        if is_master:
            host.kill(pid, signal.SIGUSR2)


@dataclasses.dataclass(frozen=True)
class ApiServerAnswers:
    """An API server is ready and reachable through haproxy at this address.

    `pods`: the static pods on this machine that are part of the connection.
    """

    node: str
    address: str
    port: int
    pods: tuple[str, ...] = ("haproxy",)
    deadline: float = 120.0
    sentence: str = "an API server to respond through haproxy"

    def unmet_reason(self, view: View, values: Values) -> str | None:
        url, ca_certificate = addresses.url(self.address, self.port), view.host.read(CA) or b""
        api_server = Endpoint(url, ca_certificate, tls_server_name=SERVER_NAME)
        is_installed = all(view.host.read(f"{MANIFEST_DIR}/{name}.yaml") for name in self.pods)
        with contextlib.nullcontext() if is_installed else waiting.probing():  # a failure is expected
            return client.readiness_problem(api_server, view.host.dial)

    def explain(self, view: View) -> str:
        return pod_logs.last_log_lines(view.host, self.node, self.pods)


def pod(spec: ClusterSpec, node: NodeSettings, image: str) -> StaticPod:
    """Return the haproxy pod. It runs unprivileged and reads only its configuration and the CA certificate.

    A new base configuration restarts the pod; a repaired one is only reloaded. The grace period is short,
    because a restart closes all connections anyway.
    """
    directory = CONFIG.rpartition("/")[0]
    haproxy = StaticPod(
        name="haproxy",
        image=image,
        command=("haproxy", "-W", "-db", "-f", CONFIG),
        port=health_port(spec),
        serves=(("127.0.0.1" if node.role == "worker" else "", spec.load_balancer.port),),
        probes=(Probe("liveness", "/healthz", 10, 10, 3, 5), Probe("readiness", "/healthz", 0, 1, 3, 5)),
        volumes=(
            Volume("ca", CA, CA, kind="File"),
            Volume("config", directory, directory, kind="Directory"),
            Volume("run", "", RUN_DIR, read_only=False),
        ),
        requests=(("cpu", "25m"), ("memory", "32Mi")),
        variables=memory.haproxy_variables(spec) if node.is_node else (),
        inputs=(CA,),
        annotations=_annotations(config(spec, node)),
        probe_host=loopback(node.address),
        probe_scheme="HTTP",
        tier="control-plane" if node.role == "control_plane" else "node",
        user=USER,
        grace=1,
    )
    return static_pod.with_idle_probes(haproxy, spec) if node.is_node else haproxy
