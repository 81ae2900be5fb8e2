"""The contenders: kubeboot, kubeadm as documented, and kubeadm tuned for speed."""

from __future__ import annotations

import dataclasses
import itertools
import json
import os
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from kubeboot.artifacts.api import Catalog
from kubeboot.base import templating, yaml_text
from tests.bench import machines, observe
from tests.bench.machines import HERE, Machine, ProcessorTime

WITHIN = 240.0
KUBECTL = "kubectl --kubeconfig /etc/kubernetes/admin.conf"
INIT = "kubeadm init --config /etc/bench/kubeadm.yaml --ignore-preflight-errors=all"
APPLY = f"{KUBECTL} apply -f /etc/bench/kube-proxy.yaml -f /etc/bench/flannel.yaml"
DOCUMENTED = f"set -e; {INIT}; {APPLY}"
TUNED = f"""
(until curl --silent --insecure --fail --max-time 1 https://127.0.0.1:6443/readyz >/dev/null
 do sleep 0.1; done
 until {APPLY}; do sleep 0.2; done) &
{INIT} && wait
"""
TIMED = """
kubeboot "$@" -o json && set -- $(cat /proc/$$/stat) &&
    echo "{\\"kind\\": \\"ProcessorTime\\", \\"ticks\\": $((${16} + ${17}))}"
"""
"""Print kubeboot's events, then one more with the CPU time of kubeboot and its child processes."""
UNPACK = """set -e
tar -xf /etc/bench/peer.tar -C /
systemctl daemon-reload
printf 'overlay\\nbr_netfilter\\n' >/etc/modules-load.d/k8s.conf
modprobe overlay; modprobe br_netfilter
sysctl -q -w net.ipv4.ip_forward=1
systemctl enable --quiet --now containerd.service
for image in /opt/images/*.tar; do ctr --namespace k8s.io images import "$image" >/dev/null; done
"""


@dataclasses.dataclass
class Sample:
    """One measured run. `seconds` is the time until the pod responded; `parts` has further details.

    `processor` is the CPU time of the whole host until the pod responded.
    """

    peer: str
    seconds: float
    command: float
    load: float
    restarts: int = 0
    parts: dict[str, Any] = dataclasses.field(default_factory=dict)
    processor: ProcessorTime = dataclasses.field(default_factory=ProcessorTime)


def place_kubeadm(machine: Machine, catalog: Catalog, *, tuned: bool, address: str = "") -> None:
    """Install kubeadm, its kubelet unit, and the manifests that are applied with kubectl."""
    server = address or machine.address
    kubeadm = machines.executable("kubeadm", catalog.kubernetes_version)
    machine.write("/usr/local/bin/kubeadm", kubeadm.read_bytes(), "0755")
    values = {
        "ADDRESS": machine.address,
        "KUBERNETES": catalog.kubernetes_version,
        "KEYS": "ECDSA-P256" if tuned else "RSA-2048",
        "ETCD": catalog.image("etcd").name.rpartition(":")[2],
        "COREDNS": catalog.image("coredns").name.rpartition(":")[2],
        "FLANNEL": catalog.image("flannel").name,
    }
    drop_in = "/etc/systemd/system/kubelet.service.d/10-kubeadm.conf"
    machine.write("/etc/systemd/system/kubelet.service", (HERE / "peer/kubelet.service").read_bytes())
    machine.write(drop_in, (HERE / "peer/10-kubeadm.conf").read_bytes())
    machine.write("/etc/bench-resolv.conf", f"nameserver {machine.address}\n".encode())
    for name in ("kubeadm.yaml", "flannel.yaml"):
        text = (HERE / "peer" / name).read_text()
        for key, value in values.items():
            text = text.replace(f"@{key}@", value)
        machine.write(f"/etc/bench/{name}", text.encode())
    machine.write("/etc/bench/kube-proxy.yaml", kube_proxy(catalog, server).encode())
    machine.run("systemctl", "daemon-reload")
    machine.run("systemctl", "enable", "-q", "kubelet.service")


def kube_proxy(catalog: Catalog, server: str, mode: str = "nftables") -> str:
    """Render kubeboot's unprivileged kube-proxy, connecting to the API server without a load balancer."""
    own = "/var/lib/kube-proxy/kubeconfig.conf"
    values = {"kubeconfig": own, "pod_subnet": "10.244.0.0/16", "ipv6": False}
    values |= {"server": f"https://{server}:6443"}
    files = tuple(
        (name, _theirs(templating.template(f"kube-proxy/{name}.j2", **values), mode))
        for name in ("config.conf", "kubeconfig.conf")
    )
    image = catalog.image("kube-proxy").name
    template = "kube-proxy/objects.yaml.j2"
    uses_iptables = mode == "iptables"
    return templating.template(
        template,
        image=image,
        files=files,
        inputs="",
        node_kubeconfig="",
        uses_iptables=uses_iptables,
        shares_request=False,
    )


def _theirs(text: str, mode: str) -> str:
    """Remove kubeboot's speed tuning from a configuration. In iptables mode, serve all NodePorts."""
    config = yaml_text.load(text)
    config.pop("nftables", None)
    if "mode" in config and mode == "iptables":
        config |= {"mode": mode, "nodePortAddresses": None, "iptables": {"localhostNodePorts": False}}
    return yaml_text.dump(config)


def _sample(peer: str, machine: Machine, act: Callable[[float], dict[str, Any]]) -> Sample:
    """Call `act` with the start time, and measure the time until the pod gets its DNS response."""
    load, before, began = machines.load(), machines.processor_time(), time.monotonic()
    watch = observe.Watch(machine, machine, "probe", observe.ASK)
    ended: list[float] = []
    parts: dict[str, Any] = {}
    errors: list[BaseException] = []

    def work() -> None:
        try:
            parts.update(act(began))
        except BaseException as error:
            errors.append(error)
        ended.append(time.monotonic())

    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    try:
        seen = watch.answered(WITHIN)
    finally:
        if errors:
            raise errors[0]
    used = watch.processor_time.since(before)
    thread.join(WITHIN)
    if errors:
        raise errors[0]
    return Sample(peer, seen - began, ended[0] - began, load, observe.restarts(machine), parts, used)


def kubeboot(machine: Machine) -> Sample:
    """Measure `kubeboot init`, including the times of its steps."""

    return _sample("kubeboot", machine, lambda began: _run(machine, began, "init"))


def unrestricted(machine: Machine) -> Sample:
    """Measure `kubeboot init` without the restriction of internal ports."""
    return _sample(
        "kubeboot-open", machine, lambda began: _run(machine, began, "init", "--restrict-ports=false")
    )


def _run(machine: Machine, began: float, *argv: str) -> dict[str, Any]:
    return steps(machine.lines("sh", "-c", TIMED, "sh", *argv), began)


def steps(lines: Iterable[str], began: float) -> dict[str, Any]:
    """Return when the plan started, relative to the command, and each step finished, relative to the plan."""
    found: dict[str, Any] = {"steps": {}}
    for line in lines:
        event = json.loads(line)
        if event["kind"] == "RunStarted":
            found["plan"] = time.monotonic() - began
        elif event["kind"] == "ProcessorTime":
            found["own"] = event["ticks"] / os.sysconf("SC_CLK_TCK")
        elif event["kind"] == "StepEvent" and "at" in event:
            found["steps"][event["step"]] = {name: event[name] for name in ("at", "seconds", "state")}
    return found


def documented(machine: Machine) -> Sample:
    """Measure `kubeadm init` followed by `kubectl apply`, until the pod responds."""
    return _sample("kubeadm", machine, lambda _: {"said": machine.run("sh", "-c", DOCUMENTED)[-200:]})


def tuned(machine: Machine) -> Sample:
    """Measure kubeadm with ECDSA keys, applying the manifests as soon as /readyz succeeds."""
    return _sample("kubeadm-tuned", machine, lambda _: {"said": machine.run("sh", "-c", TUNED)[-200:]})


def scripted(machine: Machine) -> Sample:
    """Measure a script on an empty machine: unpack, ctr import, kubeadm, kubectl apply."""
    script = f"{UNPACK}{INIT}\n{APPLY}\n"
    return _sample("scripted", machine, lambda _: {"said": machine.run("sh", "-c", script)[-200:]})


def empty(machine: Machine) -> Sample:
    """Measure `kubeboot init` on an empty machine, installing from the bundle."""
    return dataclasses.replace(kubeboot(machine), peer="kubeboot-empty")


def join(peer: str, control_plane: Machine, worker: Machine) -> Sample:
    """Measure the join of a worker, until a pending pod runs on it."""
    load = machines.load()
    program = peer.partition("-")[0]
    argv = join_command(program, control_plane, worker)
    watch = observe.Watch(control_plane, worker, f"joined-{worker.name}", observe.RUNS)
    time.sleep(1.0)  # wait until the pod exists and is pending
    before, began = machines.processor_time(), time.monotonic()
    parts = _run(worker, began, *argv[1:]) if program == "kubeboot" else {"said": worker.run(*argv)[-200:]}
    ended = time.monotonic()
    seen = watch.answered(WITHIN)
    used = watch.processor_time.since(before)
    restarts = observe.restarts(control_plane)
    return Sample(f"{peer}-join", seen - began, ended - began, load, restarts, parts, used)


def join_command(peer: str, control_plane: Machine, worker: Machine) -> list[str]:
    """Return the join command for a worker, and write any configuration that it needs to the worker."""
    command = {
        "kubeboot": ("kubeboot", "token", "create", "--print-join-command"),
        "kubeadm": ("kubeadm", "token", "create", "--print-join-command",
                    "--kubeconfig", "/etc/kubernetes/admin.conf"),
    }[peer]  # fmt: skip
    argv = control_plane.run(*command).split()
    if peer == "kubeboot":
        return argv
    worker.write("/etc/bench/join.yaml", join_config(argv, worker).encode())
    return ["kubeadm", "join", "--config", "/etc/bench/join.yaml", "--ignore-preflight-errors=all"]


JOIN = """apiVersion: kubeadm.k8s.io/v1beta4
kind: JoinConfiguration
discovery:
  bootstrapToken: {{apiServerEndpoint: "{endpoint}", token: "{token}", caCertHashes: ["{pin}"]}}
nodeRegistration:
  kubeletExtraArgs:
    - {{name: node-ip, value: "{node}"}}
"""


def join_config(argv: list[str], machine: Machine) -> str:
    """Return a kubeadm JoinConfiguration built from the join command that kubeadm prints."""
    return JOIN.format(**_join(argv), node=machine.address)


def _join(argv: list[str]) -> Mapping[str, str]:
    after = dict(itertools.pairwise(argv))
    return {
        "endpoint": argv[2],
        "token": after["--token"],
        "pin": after["--discovery-token-ca-cert-hash"],
    }
