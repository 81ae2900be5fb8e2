"""A kubelet's dealings with the API server that its kubeconfig reaches, and the state that its pods leave."""

from __future__ import annotations

from typing import Any

from kubeboot.components.kubelet import kubelet_service
from kubeboot.components.load_balancer import haproxy
from kubeboot.components.network import cni_config, flannel
from kubeboot.kube.clients.http import Response
from tests.fakes.datacentre import (
    cilium,
    clock,
    containers,
    history,
    pod_network,
    pod_probe,
    resource_managers,
    trust,
    verify_pods,
)
from tests.fakes.datacentre.programs import Crash, Program, Request, parsed, read_kubeconfig
from tests.fakes.datacentre.store import Store, name_of

_RENEWAL = 10.0
"""Seconds between two renewals of a Node's Lease."""


class Kubelet(Program):
    def start(self) -> None:
        program = self.machine.content(self.command[0])
        if not program:
            raise Crash(f"{self.command[0]} does not exist")
        if len(program.split()) < 2:
            raise Crash("exec format error")
        self.version = program.decode().split()[1]
        self.client = (
            read_kubeconfig(self.machine, self.flags["kubeconfig"]) if "kubeconfig" in self.flags else None
        )
        if self.client and b"-----END CERT" not in (self.client.certificate or b""):
            raise Crash("there is no client certificate")
        self.node = (
            trust.common_name(self.client.certificate).removeprefix("system:node:") if self.client else ""
        )
        self.taints = (parsed(self.machine.content(kubelet_service.NODE_CONFIG)) or {}).get(
            "registerWithTaints"
        )
        self.config = parsed(self.machine.content(kubelet_service.CONFIG)) or {}
        resource_managers.restore(self.machine, self.config, self.flags)
        self.listens = {("", 10250), ("127.0.0.1", 10248)}
        self.has_registered, self.started = False, self.machine.centre.now

    def respond(self, request: Request) -> Response:
        is_known = trust.is_trusted(request.client.certificate, self.machine.content(haproxy.CA))
        return (
            Response(200, b"ok")
            if is_known or request.client.server.startswith("http:")
            else Response(401, b"Unauthorized")
        )

    def server(self) -> Any:
        """Return the API server that accepts this kubelet's requests now, or None."""
        return self.client and self.machine.reach_api(self.client)

    def report(self, store: Store, pods: list[str]) -> None:
        machine = self.machine
        node = store.get("nodes", self.node) or (None if self.has_registered else self._new_node())
        self.has_registered = True
        if node is None:
            return
        if added := self._run_pods(store, node, pods):
            annotations = {**node["metadata"].get("annotations", {}), **added}
            node = {**node, "metadata": {**node["metadata"], "annotations": annotations}}
        is_ready = cni_config.PATH in machine.files or cni_config.PATH in machine.symlinks
        is_ready |= cilium.CONFIG in machine.files
        families = len(self.flags.get("node-ip", "").split(","))
        status = {
            "addresses": [
                {"type": machine.address_type, "address": each} for each in machine.addresses[:families]
            ],
            "conditions": [
                {
                    "type": "Ready",
                    "status": str(is_ready),
                    "message": "" if is_ready else "cni plugin not initialized",
                }
            ],
            "nodeInfo": {
                "machineID": machine.known_facts.machine_id,
                "kubeletVersion": self.version,
                "containerRuntimeVersion": "containerd://2.3.8",
                "osImage": "Debian GNU/Linux 12 (bookworm)",
                "kernelVersion": machine.known_facts.kernel,
                "architecture": "amd64",
                "operatingSystem": "linux",
            },
        }
        if machine.reports_images:
            status["images"] = [{"names": [name]} for name in machine.image_table]
        store.put("nodes", {**node, "status": status | machine.padding.get("status", {})})
        self._hold_lease(store)
        self._mirror(store)

    def _hold_lease(self, store: Store) -> None:
        """Create the Lease, and renew it at once at each new server."""
        meta = {"name": self.node, "namespace": "kube-node-lease"}
        held = (store.get("leases", name_of({"metadata": meta})) or {}).get("spec", {})
        if held.get("leaseTransitions") != (server := self.server().pid):
            spec = {"holderIdentity": self.node, "leaseDurationSeconds": 40, "leaseTransitions": server}
            meta |= self.machine.padding.get("lease", {})
            store.ensure("coordination.k8s.io/v1", "Lease", meta, spec=spec | self._renewal(store, store.now))

    def renew_lease(self, store: Store, was_connected: bool) -> None:
        """Make the renewals that have become due, as far as a watch could still show them."""
        name, last = f"kube-node-lease/{self.node}", store.renewed.get(self.node, 0.0)
        count = int((store.now - last) // _RENEWAL)
        if count < 1 or name not in store.tables["leases"]:
            return
        moments = [last + _RENEWAL * each for each in range(count, 0, -1)[: int(history.FRESH // _RENEWAL)]]
        for moment in reversed(moments) if was_connected else (store.now,):
            lease = store.tables["leases"][name]
            spec = lease.obj["spec"] | self._renewal(store, moment)
            store.commit("leases", name, lease.at(store.beat(), spec=spec))

    def _renewal(self, store: Store, moment: float) -> dict[str, str]:
        store.renewed[self.node] = moment
        return {"renewTime": clock.micro_timestamp(moment + self.machine.clock_skew)}

    def _new_node(self) -> dict[str, Any]:
        labels = {"kubernetes.io/hostname": self.node, "kubernetes.io/os": "linux"}
        labels |= dict(each.split("=") for each in self.flags.get("node-labels", "").split(",") if each)
        spec = {"taints": self.taints} if self.taints else {}
        return {
            "apiVersion": "v1",
            "kind": "Node",
            "metadata": {"name": self.node, "labels": labels},
            "spec": spec,
        }

    def _mirror(self, store: Store) -> None:
        for name, program in self.machine.programs.items():
            if program.manifest:
                pod = parsed(program.manifest)
                annotations = {**pod["metadata"].get("annotations", {}), "kubernetes.io/config.mirror": name}
                uid = store.get("nodes", self.node)["metadata"]["uid"]
                owners = [
                    {"apiVersion": "v1", "kind": "Node", "name": self.node, "uid": uid, "controller": True}
                ]
                meta = {
                    **pod["metadata"],
                    "name": f"{name}-{self.node}",
                    "annotations": annotations,
                    "ownerReferences": owners,
                }
                meta.pop("creationTimestamp", None)
                store.ensure(
                    "v1",
                    "Pod",
                    meta,
                    spec={**pod["spec"], "nodeName": self.node},
                    status=containers.status_of_pod(program.is_ready()),
                )

    def _run_pods(self, store: Store, node: Any, names: list[str]) -> dict[str, str]:
        """Return the annotations that the pods put on the Node."""
        annotations: dict[str, str] = {}
        for pod in filter(None, (store.get("pods", each) for each in names)):
            if static := pod["metadata"].get("annotations", {}).get("kubernetes.io/config.mirror"):
                if static not in self.machine.programs:
                    store.delete("pods", name_of(pod))
                continue
            if status := containers.run(self, store, pod):
                is_ready = status["conditions"][0]["status"] == "True"
                if is_ready and cilium.is_agent(pod) and not cilium.run_agent(self.machine, store, node, pod):
                    status = containers.not_ready(status, pod, store.now)
                elif is_ready:
                    status |= pod_probe.dns_addresses(pod, node) | verify_pods.status(pod, node)
                store.put("pods", {**pod, "status": status})
            if pod["metadata"]["namespace"] == flannel.NAMESPACE and "podCIDR" in node["spec"]:
                annotations = pod_network.run_flannel(self.machine, store, node, name_of(pod))
        for uid, container in tuple(self.machine.pod_containers.items()):
            if (store.get("pods", container.pod) or {"metadata": {}})["metadata"].get("uid") != uid:
                del self.machine.pod_containers[uid]
        return annotations
