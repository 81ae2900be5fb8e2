"""A load balancer machine's access to its cluster: the lifetime and the permissions of its token."""

from __future__ import annotations

import base64
import datetime
import json
from typing import Any

import pytest

from kubeboot.components.load_balancer import haproxy_machine
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Drift, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import rbac
from kubeboot.kube.clients import kinds
from kubeboot.pki import kubeconfig
from tests.fakes import tls
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges
from tests.preflight import seeds

pytestmark = pytest.mark.sim

NOON = datetime.datetime(2026, 11, 21, 12, tzinfo=datetime.UTC)
NODE = NodeSettings("lb-1", "192.0.2.31", "load_balancer")
CA = tls.authority().certificate


def token(expires: datetime.datetime, subject: str = rbac.LOAD_BALANCER_USER) -> str:
    said = json.dumps({"sub": subject, "exp": int(expires.timestamp())}).encode()
    return f"e30.{base64.urlsafe_b64encode(said).rstrip(b'=').decode()}.c2lnbmF0dXJl"


def issuing(expires: datetime.datetime) -> FakeApi:
    """Return an API that answers every TokenRequest with a token that expires at this time."""

    def issue(api: FakeApi, op: str, obj: dict[str, Any]) -> None:
        if obj["kind"] == "TokenRequest":
            api.objects.clear()
            obj["status"] = {"token": token(expires)}

    api = FakeApi()
    api.reactions.append(issue)
    return api


def steps() -> tuple[Step, ...]:
    return haproxy_machine.steps(ClusterSpec(), NODE, CA, clock=lambda: NOON)


def test_the_token_and_kubeconfig_steps_converge_and_are_undone() -> None:
    for step in steps():
        converges(step, FakeHost(), api=issuing(NOON + datetime.timedelta(days=365)))


def test_a_valid_token_is_kept_and_never_shown() -> None:
    host, good = FakeHost(), token(NOON + datetime.timedelta(minutes=1))
    host.write(haproxy_machine.TOKEN, good.encode(), 0o600)
    step, do = steps()[0], Target(host, FakeApi())
    assert step.check(do.view, Values()) == Ok()
    host.chmod(haproxy_machine.TOKEN, 0o644)
    found = step.check(do.view, Values())
    assert isinstance(found, Drift) and good not in repr(found) + repr(step)


@pytest.mark.parametrize(
    "held",
    [
        "",
        "x",
        "a.b.c",
        token(NOON),
        token(NOON + datetime.timedelta(1), "system:serviceaccount:kube-system:x"),
    ],
)
def test_a_new_token_is_requested_when_the_stored_one_is_invalid_or_expired(held: str) -> None:
    host = FakeHost()
    host.write(haproxy_machine.TOKEN, held.encode(), 0o600)
    step, do = steps()[0], Target(host, issuing(NOON + datetime.timedelta(1)))
    assert isinstance(step.check(do.view, Values()), Drift)
    step.apply(do, Values())
    assert step.check(do.view, Values()) == Ok()


def test_the_kubeconfig_uses_the_local_haproxy_and_contains_no_secret() -> None:
    host = FakeHost()
    steps()[1].apply(Target(host, FakeApi()), Values())
    found = kubeconfig.decode(host.read(haproxy_machine.KUBECONFIG) or b"")
    assert (found.server, found.tls_server_name) == ("https://127.0.0.1:8443", "kubernetes")
    assert (found.token, found.token_file, found.key) == ("", haproxy_machine.TOKEN, b"")


def test_the_load_balancer_may_only_read_endpoints_renew_its_token_and_register() -> None:
    rules = [rule for obj in rbac.load_balancer_objects() if obj["kind"] == "Role" for rule in obj["rules"]]
    assert [(rule["resources"], rule["resourceNames"], rule["verbs"]) for rule in rules] == [
        (["endpointslices"], ["kubernetes"], ["get"]),
        (["serviceaccounts/token"], [rbac.LOAD_BALANCER], ["create"]),
        (["configmaps"], ["kubeboot-load-balancers"], ["get", "patch"]),
        (["serviceaccounts"], [rbac.LOAD_BALANCER], ["get"]),
    ]
    account = rbac.load_balancer_objects()[0]
    assert account["automountServiceAccountToken"] is False


def test_a_token_request_is_a_subresource_of_the_service_account() -> None:
    part = kinds.SUBRESOURCES["authentication.k8s.io/v1", "TokenRequest"]
    path = kinds.RESOURCES[part.parent].path("kube-system", rbac.LOAD_BALANCER)
    assert (
        f"{path}/{part.name}" == f"/api/v1/namespaces/kube-system/serviceaccounts/{rbac.LOAD_BALANCER}/token"
    )


def test_a_healthy_machine_passes_preflight_as_a_load_balancer() -> None:
    assert seeds.Stage(seeds.fit(), role="load_balancer").findings() == ()
