"""A cluster's RBAC objects: kubeadm's, and those that kubeboot adds."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from types import MappingProxyType
from typing import Any

from kubeboot.kube.clients.api import Object
from kubeboot.kube.records import workload_records

API_GROUP = "rbac.authorization.k8s.io"
API_VERSION = f"{API_GROUP}/v1"
KUBE_SYSTEM = "kube-system"
KUBE_PUBLIC = "kube-public"
SYSTEM_NAMESPACES = (KUBE_SYSTEM, "kube-flannel")
"""The namespaces of the cluster's system pods."""

BOOTSTRAPPERS = ("Group", "system:bootstrappers:kubeadm:default-node-token")
"""Machines that join with a bootstrap token."""
NODES = ("Group", "system:nodes")

LOAD_BALANCER = "kubeboot-load-balancer"
LOAD_BALANCER_USER = f"system:serviceaccount:{KUBE_SYSTEM}:{LOAD_BALANCER}"
"""The user of dedicated load balancer machines."""
REVOKE_LOAD_BALANCERS = f"kubectl -n {KUBE_SYSTEM} delete serviceaccount {LOAD_BALANCER}"
"""The command that revokes all their tokens, each of which names the UID of the ServiceAccount."""
LOAD_BALANCERS = "kubeboot-load-balancers"
"""The ConfigMap in which they register."""

ADMINISTRATORS = "kubeadm:cluster-admins"
"""The ClusterRoleBinding for admin.conf, and its first group; see `administrators.py`."""

Subject = tuple[str, str]
Rule = Mapping[str, list[str]]

_CSR_ROLE = "system:certificates.k8s.io:certificatesigningrequests"

_CLUSTER_ROLE_BINDINGS: tuple[tuple[str, str, Subject], ...] = (
    (ADMINISTRATORS, "cluster-admin", ("Group", ADMINISTRATORS)),
    ("kubeadm:kubelet-bootstrap", "system:node-bootstrapper", BOOTSTRAPPERS),
    ("kubeadm:get-nodes", "kubeadm:get-nodes", BOOTSTRAPPERS),
    ("kubeboot:list-nodes", "kubeboot:list-nodes", BOOTSTRAPPERS),
    ("kubeadm:node-autoapprove-bootstrap", f"{_CSR_ROLE}:nodeclient", BOOTSTRAPPERS),
    ("kubeadm:node-autoapprove-certificate-rotation", f"{_CSR_ROLE}:selfnodeclient", NODES),
    (
        "kubeadm:apiserver-kubelet-client",
        "system:kubelet-api-admin",
        ("User", "kube-apiserver-kubelet-client"),
    ),
)
"""ClusterRoleBindings: name, ClusterRole, subject."""


def _get_rule(resource: str, name: str, group: str = "") -> Rule:
    return {"apiGroups": [group], "resourceNames": [name], "resources": [resource], "verbs": ["get"]}


def _watch_rule(*names: str) -> Rule:
    """Read ConfigMaps as a kubelet does for its pods."""
    verbs = ["get", "list", "watch"]
    return {"apiGroups": [""], "resourceNames": [*names], "resources": ["configmaps"], "verbs": verbs}


_NODE_POD_CONFIG_MAPS = ("coredns", "kube-proxy", "kube-root-ca.crt", "kubeboot-local-lb")
"""ConfigMaps that pods on every Node mount, including Nodes that kubeadm joined."""

_ROLES: tuple[tuple[str, str, Rule, tuple[Subject, ...]], ...] = (
    (
        KUBE_PUBLIC,
        "kubeadm:bootstrap-signer-clusterinfo",
        _get_rule("configmaps", "cluster-info"),
        (("User", "system:anonymous"),),
    ),
    (
        KUBE_SYSTEM,
        "kubeadm:nodes-kubeadm-config",
        _get_rule("configmaps", "kubeadm-config"),
        (BOOTSTRAPPERS, NODES),
    ),
    (
        KUBE_SYSTEM,
        "kubeadm:kubelet-config",
        _get_rule("configmaps", "kubelet-config"),
        (NODES, BOOTSTRAPPERS),
    ),
    (
        KUBE_SYSTEM,
        "kubeboot:cluster-config",
        _get_rule("configmaps", "kubeboot-config"),
        (BOOTSTRAPPERS, NODES),
    ),
    # the API server may see a Node's pod later than the kubelet, which tries again only after 1.5 seconds;
    # and a worker reads the workloads' records before it evicts its own pods
    (
        KUBE_SYSTEM,
        "kubeboot:node-pods",
        _watch_rule(*_NODE_POD_CONFIG_MAPS, *workload_records.NAMES),
        (NODES,),
    ),
    (
        "default",
        "kubeboot:api-servers",
        _get_rule("endpointslices", "kubernetes", "discovery.k8s.io"),
        (BOOTSTRAPPERS, NODES),
    ),
)
"""Roles with a RoleBinding of the same name: namespace, name, rule, subjects."""

_CLUSTER_ROLES: Mapping[str, Rule] = MappingProxyType(
    {
        "kubeadm:get-nodes": {"apiGroups": [""], "resources": ["nodes"], "verbs": ["get"]},
        # a joining machine checks that it is not a clone of a Node
        "kubeboot:list-nodes": {"apiGroups": [""], "resources": ["nodes"], "verbs": ["list"]},
    }
)


def objects() -> tuple[Object, ...]:
    """Return all objects. The first one makes the user of admin.conf an administrator."""
    return (
        *(
            binding("ClusterRoleBinding", name, "ClusterRole", role, (subject,))
            for name, role, subject in _CLUSTER_ROLE_BINDINGS
        ),
        *(_role("ClusterRole", name, rule) for name, rule in _CLUSTER_ROLES.items()),
        *(_role("Role", name, rule, namespace) for namespace, name, rule, _ in _ROLES),
        *(
            binding("RoleBinding", name, "Role", name, subject, namespace)
            for namespace, name, _, subject in _ROLES
        ),
    )


def load_balancer_objects() -> tuple[Object, ...]:
    """Return the ServiceAccount of dedicated load balancers, which may read endpoints and renew its token.

    Joining machines may request the first token. Both may change the list of load balancers, and read the
    ServiceAccount, whose UID shows whether a token is revoked.
    """
    user = ("User", LOAD_BALANCER_USER)
    endpoints, tokens = "kubeboot:balancer-endpoints", "kubeboot:balancer-tokens"
    token_request: Rule = {**_get_rule("serviceaccounts/token", LOAD_BALANCER), "verbs": ["create"]}
    registration: Rule = {**_get_rule("configmaps", LOAD_BALANCERS), "verbs": ["get", "patch"]}
    rules = [token_request, registration, _get_rule("serviceaccounts", LOAD_BALANCER)]
    account = {"apiVersion": "v1", "kind": "ServiceAccount"}
    return (
        {
            **account,
            "metadata": {"name": LOAD_BALANCER, "namespace": KUBE_SYSTEM},
            "automountServiceAccountToken": False,
        },
        _role("Role", endpoints, _get_rule("endpointslices", "kubernetes", "discovery.k8s.io"), "default"),
        binding("RoleBinding", endpoints, "Role", endpoints, (user,), "default"),
        {**_metadata("Role", tokens, KUBE_SYSTEM), "rules": rules},
        binding("RoleBinding", tokens, "Role", tokens, (BOOTSTRAPPERS, user), KUBE_SYSTEM),
    )


def token_request(account: str, namespace: str, *, seconds: int) -> Object:
    """Asks for a token of a ServiceAccount; the server may choose a shorter lifetime."""
    return {
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "metadata": {"name": account, "namespace": namespace},
        "spec": {"expirationSeconds": seconds},
    }


def reader_role(
    name: str, resource: str, object_name: str, subjects: tuple[Subject, ...]
) -> tuple[Object, Object]:
    """Return a Role in kube-system that allows reading one object, and its RoleBinding."""
    role = _role("Role", name, _get_rule(resource, object_name), KUBE_SYSTEM)
    return role, binding("RoleBinding", name, "Role", name, subjects, KUBE_SYSTEM)


def cluster_role(name: str, rule: Rule, subjects: tuple[Subject, ...]) -> tuple[Object, Object]:
    """Return a ClusterRole with one rule, and its ClusterRoleBinding."""
    return _role("ClusterRole", name, rule), binding(
        "ClusterRoleBinding", name, "ClusterRole", name, subjects
    )


def _role(kind: str, name: str, rule: Rule, namespace: str | None = None) -> Object:
    return {**_metadata(kind, name, namespace), "rules": [dict(rule)]}


def binding(
    kind: str, name: str, role_kind: str, role: str, subjects: Iterable[Subject], namespace: str | None = None
) -> Object:
    """Return a RoleBinding or ClusterRoleBinding."""
    return {
        **_metadata(kind, name, namespace),
        "roleRef": {"apiGroup": API_GROUP, "kind": role_kind, "name": role},
        "subjects": [
            {"apiGroup": API_GROUP, "kind": subject_kind, "name": subject_name}
            for subject_kind, subject_name in subjects
        ],
    }


def _metadata(kind: str, name: str, namespace: str | None) -> dict[str, Any]:
    optional = {"namespace": namespace} if namespace else {}
    return {"apiVersion": API_VERSION, "kind": kind, "metadata": {"name": name, **optional}}
