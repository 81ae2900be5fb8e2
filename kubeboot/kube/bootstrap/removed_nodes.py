"""The admission policy that keeps a removed machine out of its cluster.

A client certificate cannot be revoked, so the API server refuses the two requests with which a kubelet would
return: registering its Node, and renewing its certificate. Each removed Node has its own policy. A policy
without parameters needs no informer in the API server, and a mistake in it cannot affect another Node.
"""

from __future__ import annotations

import json

from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import Api, ApiAccessDenied, ApiView, Object, get_if_allowed

API_GROUP = "admissionregistration.k8s.io"
POLICY = (f"{API_GROUP}/v1", "ValidatingAdmissionPolicy")
PREFIX = "kubeboot-removed-"
"""The approver's script has the same prefix."""
_REFUSED = (("", "nodes"), ("certificates.k8s.io", "certificatesigningrequests"))


def policy(node: str) -> Object:
    """Return the policy that refuses the kubelet of this Node."""
    rules = [
        {"apiGroups": [group], "apiVersions": ["*"], "operations": ["CREATE"], "resources": [resource]}
        for group, resource in _REFUSED
    ]
    validation = {
        "expression": f"request.userInfo.username != {json.dumps(f'system:node:{node}')}",
        "reason": "Forbidden",
        "message": f"{node} was removed from the cluster, and must join again with a bootstrap token",
    }
    return {
        "apiVersion": POLICY[0],
        "kind": POLICY[1],
        "metadata": {"name": PREFIX + node},
        "spec": {"matchConstraints": {"resourceRules": rules}, "validations": [validation]},
    }


def dependents(stored_policy: Object) -> tuple[Object, ...]:
    """Return the permission of bootstrap tokens to delete the policy, and then the binding that enforces it.

    The garbage collector deletes these objects with the policy.
    """
    name, uid = stored_policy["metadata"]["name"], stored_policy["metadata"]["uid"]
    rule = {
        "apiGroups": [API_GROUP],
        "resourceNames": [name],
        "resources": ["validatingadmissionpolicies"],
        "verbs": ["get", "delete"],
    }
    binding = {
        "apiVersion": POLICY[0],
        "kind": "ValidatingAdmissionPolicyBinding",
        "spec": {"policyName": name, "validationActions": ["Deny"]},
    }
    owner = {"apiVersion": POLICY[0], "kind": POLICY[1], "name": name, "uid": uid}
    return tuple(
        {**obj, "metadata": {"name": name, "ownerReferences": [owner]}}
        for obj in (*rbac.cluster_role(name, rule, (rbac.BOOTSTRAPPERS,)), binding)
    )


def find_policy(api: ApiView, node: str) -> Object | None:
    """Return the policy of this Node, if it has one. A bootstrap token may read only policies that exist."""
    return get_if_allowed(api, *POLICY, PREFIX + node)


def readmit(api: Api, node: str) -> None:
    """Delete the policy of this Node."""
    try:
        api.delete(*POLICY, PREFIX + node)
    except ApiAccessDenied:
        # The approver may have deleted the policy first, and with it the token's permission.
        if find_policy(api, node) is not None:
            raise
