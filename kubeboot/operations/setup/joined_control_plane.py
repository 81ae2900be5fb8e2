"""The plan of `kubeboot init` on a joined control plane: the plan of `up`, built from local files.

It needs no token and no ConfigMap, so it can restore them when the first control plane is gone.
"""

from __future__ import annotations

from kubeboot.artifacts.api import Source
from kubeboot.base import errors, yaml_text
from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.machine.run_plan import ClusterAccess
from kubeboot.components.etcd import joining_member
from kubeboot.components.kubelet import config
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.host.api import HostView
from kubeboot.kube.clients.api import Api
from kubeboot.kube.objects import cluster
from kubeboot.pki import sealed
from kubeboot.plans import join, up
from kubeboot.steps import restarts

_JOIN_AGAIN = (
    "run on this machine the command that another control plane prints for: sudo kubeboot certs upload | "
    "sudo kubeboot token create --print-join-command --certificate-key-file -"
)


def plan(
    spec: ClusterSpec, node: NodeSettings, source: Source, host: HostView, api: Api, *, is_ready: bool = False
) -> tuple[Plan, ClusterAccess]:
    """Return the steps for this machine and for the cluster's objects. `api` reaches any API server.

    `is_ready`: the caller has just read the cluster, so that no failed check may skip the guards.
    """
    external = spec.etcd.external
    shared_files = cluster_access.read_shared_files(host, external)
    if missing := sorted(set(sealed.shared_files(external is not None)) - set(shared_files)):
        paths = ", ".join(cluster_access.shared_file_paths(external)[name] for name in missing)
        raise errors.KubebootError(
            f"this machine lacks {paths}", hint=_JOIN_AGAIN, reason="KB_NO_CERTIFICATES"
        )
    is_ready = is_ready or api.readiness_problem() is None
    facts = _cluster_facts(spec, node, shared_files["ca.crt"], host, api if is_ready else None)
    has_api_server = restarts.has_api_server(host)
    joined = join.plan_control_plane(spec, node, source, facts, shared_files, has_api_server=has_api_server)
    whole = up.with_cluster_steps(joined, spec, node, source)
    if external is not None:
        return whole, ClusterAccess(api)
    if not is_ready and host.stat(f"{spec.etcd.data_dir}/member"):
        # etcd may have no quorum without this member, so it starts without asking the others
        whole = whole.without({joining_member.TURN, joining_member.LEARNER})
    hosts = dict.fromkeys((*(address for address, _ in facts.control_planes), node.address))
    return whole, ClusterAccess(
        api, cluster_access.connect_etcd(shared_files, hosts, api, node.name, host.dial)
    )


def _cluster_facts(
    spec: ClusterSpec, node: NodeSettings, authority: bytes, host: HostView, api: Api | None
) -> cluster.ClusterFacts:
    nodes = cluster.read_nodes(api) if api else ()
    if nodes and node.name not in {each.name for each in nodes}:
        raise errors.Occupied(
            f"the cluster has no Node {node.name}: this machine was removed, or has not finished joining",
            hint=f"to join it, {_JOIN_AGAIN}",
            reason="KB_MEMBER",
        )
    servers = cluster.control_planes(api) if api else tuple(haproxy.read_api_servers(host))
    kubelet = yaml_text.dump(config.kubelet_config(spec))
    facts = cluster.ClusterFacts(authority, spec, kubelet, servers, spec.kubernetes_version)
    return cluster.with_unavailable(facts, nodes)
