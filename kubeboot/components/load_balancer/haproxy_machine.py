"""Credentials of a load balancer machine: it may read the addresses of the API servers, and nothing else.

The credentials are a ServiceAccount token in a file, with which the machine also requests its next token.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Sequence

from kubeboot.base import clocks
from kubeboot.base.paths import KUBERNETES_DIR
from kubeboot.components.credentials import certificates
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients.api import ApiAccessDenied, ApiView
from kubeboot.pki import addresses, kubeconfig, profiles, tokens
from kubeboot.steps import files, objects

KUBECONFIG = f"{KUBERNETES_DIR}/load-balancer.conf"
TOKEN = f"{KUBERNETES_DIR}/load-balancer.token"
MODE = 0o600


class EnsureBalancerToken(Step):
    """A valid token. The haproxy updater renews it long before it expires."""

    days: int
    clock: clocks.Clock = dataclasses.field(default=clocks.utc_now, repr=False)

    def check(self, view: View, values: Values) -> Check:
        data = view.host.read(TOKEN)
        if data is None:
            return Drift(f"create {TOKEN}")
        expires = token_expiry(data)
        if expires is None:
            return Drift(f"{TOKEN} does not contain a token for {rbac.LOAD_BALANCER}", "change")
        if expires <= self.clock().timestamp():
            return Drift(f"{TOKEN} has expired", "change")
        if problem := certificates.permission_problem(view, TOKEN, MODE):
            return Drift(problem, "change")
        return objects.check_api(view, lambda: _check_revocation(view.api, data))

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, TOKEN)

    def apply(self, target: Target, values: Values) -> None:
        response = target.api.create(
            rbac.token_request(rbac.LOAD_BALANCER, rbac.KUBE_SYSTEM, seconds=self.days * 86400)
        )
        target.host.write(TOKEN, str(response["status"]["token"]).encode(), MODE)


def _check_revocation(api: ApiView, token: bytes) -> Check:
    """A token ends with its ServiceAccount, even if a new one has the same name."""
    try:
        uid = tokens.read_jwt_part(token, 1)["kubernetes.io"]["serviceaccount"]["uid"]
        account = api.get("v1", "ServiceAccount", rbac.LOAD_BALANCER, rbac.KUBE_SYSTEM)
    except (KeyError, TypeError):
        return Ok()
    except ApiAccessDenied:  # The cluster may not let a join token read it yet.
        return Ok()
    return Ok() if account and account["metadata"]["uid"] == uid else Drift(f"{TOKEN} was revoked", "change")


def token_expiry(token: bytes) -> float | None:
    """Return a load balancer token's expiry in Unix time, else None. The signature is not verified."""
    try:
        claims = tokens.read_jwt_part(token, 1)
        return float(claims["exp"]) if claims["sub"] == rbac.LOAD_BALANCER_USER else None
    except (IndexError, KeyError, TypeError, ValueError):
        return None


def steps(
    spec: ClusterSpec, node: NodeSettings, authority: bytes, clock: clocks.Clock = clocks.utc_now
) -> tuple[Step, ...]:
    """Return the steps for the token, which is requested with the join token, and for its kubeconfig."""
    config = kubeconfig.Kubeconfig(
        cluster=spec.cluster_name,
        server=addresses.url("127.0.0.1", spec.load_balancer.port),
        authority=authority,
        user=rbac.LOAD_BALANCER,
        token_file=TOKEN,
        tls_server_name=profiles.SERVER_NAME,
    )
    return (
        EnsureBalancerToken(
            id="kubeconfig/load-balancer-token",
            title="Request the haproxy updater's token",
            on=node.name,
            requires=frozenset({"trees/"}),
            days=spec.certificates.validity_days,
            clock=clock,
        ),
        files.EnsureFile(
            id="kubeconfig/load-balancer",
            title="Write load-balancer.conf",
            on=node.name,
            requires=frozenset({"trees/"}),
            path=KUBECONFIG,
            data=kubeconfig.encode(config),
            mode=MODE,
        ),
    )
