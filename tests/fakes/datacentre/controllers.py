"""What API servers, the controller manager and the scheduler do on their own."""

from __future__ import annotations

import base64
import collections
import functools
import ipaddress
import itertools
import math
from typing import Any

from cryptography import x509

from kubeboot.base import clocks
from kubeboot.pki import build, inspect, pem, profiles, tokens
from tests.fakes.datacentre import addon_programs, cilium, containers, pod_probe, pods, scheduler
from tests.fakes.datacentre.api_server import ApiServer
from tests.fakes.datacentre.kubelet import Kubelet
from tests.fakes.datacentre.programs import Crash, Program, read_kubeconfig
from tests.fakes.datacentre.store import Store, name_of
from tests.fakes.datacentre.workloads import Workloads
from tests.fakes.signer import sign_cluster_info

_MAX_ROUNDS = 20
"""Two kubelets with the same name would never stop."""
_AUTHORITIES = ("client-ca-file", "requestheader-client-ca-file")
"""An API server reads these files again when they change, and publishes them."""
NODE_GRACE = 50.0
"""Seconds after which the state of a silent Node is Unknown."""
TOLERATION = 300.0
"""Seconds after which the applications of such a Node are deleted. They stay Terminating."""


def settle(
    store: Store, servers: list[ApiServer], kubelets: list[Kubelet], manager: ControllerManager | None
) -> None:
    """Let the programs of one cluster react until nothing changes."""
    centre = servers[0].machine.centre
    now = centre.now
    previous, store.now = max(store.heard.values(), default=now), now
    if now < centre.hazards.leaderless_until:
        manager = None
    for server in servers:
        server.fill_cache(store)
    for kubelet in kubelets:
        kubelet.renew_lease(store, was_connected=store.heard.get(kubelet.node) == previous)
    store.heard |= {each.node: now for each in kubelets}
    programs = [
        (each.pid, each.is_ready()) for kubelet in kubelets for each in kubelet.machine.programs.values()
    ]
    inputs = (
        programs,
        [each.machine.shows_flannel and not each.machine.flannel_pod for each in kubelets],
        [cilium.works(each.machine) for each in kubelets],
        [each.pid for each in servers],
        [servers[0].file(flag) for flag in _AUTHORITIES],
        manager and manager.pid,
        [now - last > NODE_GRACE for last in store.heard.values()],
    )
    for _ in range(_MAX_ROUNDS):
        if store.settled == (store.writes, inputs) and now < store.due:
            return
        store.settled, store.due = (store.writes, inputs), math.inf
        _publish_api_servers(store, servers)
        placed = collections.defaultdict(list)
        for name, entry in store.tables["pods"].items():
            placed[entry.obj["spec"].get("nodeName")].append(name)
        for kubelet in kubelets:
            if centre.has_news(kubelet, store, placed[kubelet.node]):
                kubelet.report(store, placed[kubelet.node])
        if manager:
            manager.reconcile(store)
        centre.count_replicas()


def create_built_in_objects(store: Store) -> None:
    for name in ("default", "kube-system", "kube-public", "kube-node-lease"):
        store.ensure("v1", "Namespace", {"name": name})
    for name in ("cluster-admin", "system:kube-controller-manager", "system:kube-scheduler"):
        for kind in ("ClusterRole", "ClusterRoleBinding"):
            store.ensure("rbac.authorization.k8s.io/v1", kind, {"name": name})
    for name in ("view", "edit", "admin"):
        store.ensure("rbac.authorization.k8s.io/v1", "ClusterRole", {"name": name})


def _publish_api_servers(store: Store, servers: list[ApiServer]) -> None:
    if not store.tables["namespaces"]:
        create_built_in_objects(store)
    addresses = sorted(each.flags.get("advertise-address", each.machine.address) for each in servers)
    store.ensure(
        "discovery.k8s.io/v1",
        "EndpointSlice",
        {"name": "kubernetes", "namespace": "default"},
        endpoints=[{"addresses": [each]} for each in addresses],
        ports=[{"port": port} for _, port in servers[0].listens],
    )
    for address in store.tables["masterleases"].keys() - set(addresses):
        store.delete("masterleases", address)
    for address in addresses:
        store.ensure("v1", "MasterLease", {"name": address}, cluster=store.id)
    bundles = {flag: servers[0].file(flag) for flag in _AUTHORITIES}
    if any(data and b"-----END " not in data for data in bundles.values()):
        return  # A server keeps the last bundle that it could parse.
    authorities = {flag: data.decode() for flag, data in bundles.items()}
    store.ensure(
        "v1",
        "ConfigMap",
        {"name": "extension-apiserver-authentication", "namespace": "kube-system"},
        data=authorities,
    )


def _taint_cordoned_nodes(store: Store) -> None:
    """As doNoScheduleTaintingPass in the node lifecycle controller."""
    for node in store.list("nodes"):
        spec, taints = node["spec"], node["spec"].get("taints") or []
        if bool(spec.get("unschedulable")) != (scheduler.CORDON in taints):
            taints = [each for each in taints if each != scheduler.CORDON]
            taints += [scheduler.CORDON] if spec.get("unschedulable") else []
            changed = {key: value for key, value in {**spec, "taints": taints}.items() if value != []}
            store.put("nodes", {**node, "spec": changed})


class ControllerManager(Program):
    """Also does the work of the scheduler."""

    def start(self) -> None:
        self.require_files("root-ca-file", "cluster-signing-cert-file", "cluster-signing-key-file")
        self.client = read_kubeconfig(self.machine, self.flags["kubeconfig"])
        self.authority = self.file("root-ca-file").decode()
        self.signer = build.KeyPair(*(self.file(f"cluster-signing-{half}-file") for half in ("cert", "key")))
        if (count := self.signer.certificate.count(b"BEGIN CERTIFICATE")) != 1:
            raise Crash(f"error reading CA cert file: expected 1 certificate, found {count}")
        if not inspect.matches_key(pem.certificates(self.signer.certificate)[0], self.signer.key):
            raise Crash("tls: private key does not match public key")

    def reconcile(self, store: Store) -> None:
        for namespace in store.tables["namespaces"]:
            store.ensure(
                "v1",
                "ConfigMap",
                {"name": "kube-root-ca.crt", "namespace": namespace},
                data={"ca.crt": self.authority},
            )
            store.ensure("v1", "ServiceAccount", {"name": "default", "namespace": namespace})
        self._watch_nodes(store)
        _taint_cordoned_nodes(store)
        pod_probe.publish_endpoints(store)
        self._sign_requests(store)
        _sign_tokens(store)
        Workloads(store, self.machine.centre.hazards, self.machine.centre.now).reconcile()
        addon_programs.reconcile(store)
        cilium.reconcile(store)

    def _watch_nodes(self, store: Store) -> None:
        now = self.machine.centre.now
        for node in store.list("nodes"):
            if "podCIDR" not in node["spec"] and "cluster-cidr" in self.flags:
                free = [_free_range(store, network) for network in self.flags["cluster-cidr"].split(",")]
                store.put("nodes", {**node, "spec": {**node["spec"], "podCIDR": free[0], "podCIDRs": free}})
            elif now - store.heard.setdefault(name_of(node), now) > NODE_GRACE:
                unknown = {
                    "type": "Ready",
                    "status": "Unknown",
                    "message": "Kubelet stopped posting node status.",
                }
                store.put("nodes", {**node, "status": {**node["status"], "conditions": [unknown]}})
                for pod in store.list("pods"):
                    if pod["spec"].get("nodeName") == name_of(node):
                        _give_up(store, pod, now)

    def _sign_requests(self, store: Store) -> None:
        for found in store.list("certificatesigningrequests"):
            is_kubelet = "kubelet" in found["spec"]["signerName"]
            is_approved = is_kubelet or "status" in found
            if is_approved and "certificate" not in found.get("status", {}) and self.signer.key:
                asked = x509.load_pem_x509_csr(base64.b64decode(found["spec"]["request"]))
                name = asked.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)[0].value
                profile = profiles.kubelet_profile(name.removeprefix("system:node:"))
                days = 365
                if not is_kubelet:
                    profile = profiles.Profile(name)
                    days = min(days, found["spec"]["expirationSeconds"] / 86400)
                made = build.certificate(
                    profile, asked.public_key(), self.signer, days=days, at=clocks.utc_now()
                )
                status = {
                    "conditions": [{"type": "Approved", "status": "True"}],
                    "certificate": base64.b64encode(made).decode(),
                }
                store.put("certificatesigningrequests", {**found, "status": status})


def _give_up(store: Store, pod: Any, now: float) -> None:
    """Mark a pod of a silent Node as not ready, and delete an application later."""
    if not pods.is_application(pod):
        store.put("pods", {**pod, "status": containers.status_of_pod(False)})
        return
    status = pod.get("status", {})
    pod = store.put("pods", {**pod, "status": containers.with_readiness(status, False, status, now)}).obj
    is_daemon = any(each["kind"] == "DaemonSet" for each in pod["metadata"].get("ownerReferences", ()))
    if not is_daemon and store.is_due(store.heard[pod["spec"]["nodeName"]] + NODE_GRACE + TOLERATION, now):
        pods.terminate(store, pod, now)


def _free_range(store: Store, network: str) -> str:
    used = {each for node in store.list("nodes") for each in node["spec"].get("podCIDRs", ())}
    return next(each for number in itertools.count() if (each := _range(network, number)) not in used)


@functools.cache
def _range(network: str, number: int) -> str:
    ranges = ipaddress.ip_network(network).subnets(new_prefix=64 if ":" in network else 24)
    return str(next(itertools.islice(ranges, number, None)))


def _sign_tokens(store: Store) -> None:
    if info := store.get("configmaps", "kube-public/cluster-info"):
        data = {"kubeconfig": info["data"]["kubeconfig"]}
        for secret in store.list("secrets"):
            if "usage-bootstrap-signing" in secret.get("data", {}):
                halves = (
                    base64.b64decode(secret["data"][f"token-{half}"]).decode() for half in ("id", "secret")
                )
                token = tokens.parse(".".join(halves))
                data[tokens.SIGNATURE_PREFIX + token.id] = sign_cluster_info(data["kubeconfig"], token)
        store.put("configmaps", {**info, "data": data})


def is_ready(obj: Any) -> bool:
    return any(each["status"] == "True" for each in obj.get("status", {}).get("conditions", ()))
