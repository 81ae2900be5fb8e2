"""The requests that the API client sends and how it handles the responses, against a real TLS server."""

from __future__ import annotations

import contextlib
import json
from urllib.parse import parse_qsl

import pytest

from kubeboot.base import errors, waiting
from kubeboot.engine import diagnosis
from kubeboot.kube.clients import client, http
from kubeboot.kube.clients.api import (
    AnswerTooLarge,
    ApiAccessDenied,
    ApiBusy,
    ApiError,
    ApiTimeout,
    ApiUnavailable,
    Object,
)
from kubeboot.kube.clients.http import Endpoint
from tests.fakes import tls
from tests.fakes.tls import Reply, failure, reply
from tests.kube.support import MAP, TOKEN, always, by_path, endpoint, in_turn, talking


def test_ready() -> None:
    with talking(always(Reply(200, b"ok"))) as (api, server):
        assert api.readiness_problem() is None
        assert server.requests[0].path == "/readyz"


def test_not_ready_names_what_failed() -> None:
    body = b"[+]ping ok\n[-]etcd failed: reason withheld\n[-]poststarthook/rbac failed\nreadyz check failed\n"
    with talking(always(Reply(500, body))) as (api, _):
        last = api.readiness_problem()
    assert last is not None and last.count("responds with status 500: etcd, poststarthook/rbac (")


def test_get_requests_the_objects_path_and_returns_the_object() -> None:
    with talking(by_path({"/api/v1/namespaces/here/configmaps/x": reply(MAP)})) as (api, _):
        assert api.get("v1", "ConfigMap", "x", "here") == MAP


def test_a_missing_object_is_none() -> None:
    with talking(by_path({})) as (api, _):
        assert api.get("v1", "ConfigMap", "x", "here") is None


def test_list_fills_in_the_kind_and_api_version_that_the_api_omits() -> None:
    bare = {"metadata": {"name": "x"}}
    path = "/api/v1/namespaces/here/secrets?labelSelector=a%3Db&limit=500"
    with talking(by_path({path: reply({"items": [bare]})})) as (api, _):
        assert api.list("v1", "Secret", "here", "a=b") == [{"apiVersion": "v1", "kind": "Secret", **bare}]


def test_a_list_across_all_namespaces() -> None:
    with talking(by_path({"/api/v1/pods?limit=500": reply({"items": None})})) as (api, _):
        assert api.list("v1", "Pod") == []


def page(*names: str, token: str = "") -> Reply:
    """Return one page of a pod list, with the continue token for the next page."""
    items = [{"metadata": {"name": name, "managedFields": [{}]}, "spec": {"big": 1}} for name in names]
    return reply({"items": items, "metadata": {"continue": token}})


def name_of(obj: Object) -> str:
    return str(obj["metadata"]["name"])


def test_a_long_list_is_paginated_and_keeps_only_what_the_caller_extracts() -> None:
    with talking(in_turn(page("a", "b", token="t&1"), page(token="t2"), page("c"))) as (api, server):
        assert api.list("v1", "Pod", fields="spec.nodeName=x", keep=name_of) == ["a", "b", "c"]
    first = "/api/v1/pods?fieldSelector=spec.nodeName%3Dx&limit=500"
    assert [r.path for r in server.requests] == [first, f"{first}&continue=t%261", f"{first}&continue=t2"]


def test_listed_objects_have_no_managed_fields() -> None:
    with talking(always(page("a"))) as (api, _):
        assert api.list("v1", "Pod") == [
            {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {"big": 1}}
        ]


class LargeObjects(http.Session):
    """A fake server whose objects are so large that more than ten exceed the response size limit."""

    asked: list[int]

    def request(self, method: str, path: str, *_: object, **__: object) -> http.Response:
        query = dict(parse_qsl(path.partition("?")[2]))
        first, count = int(query.get("continue", 0)), int(query["limit"])
        self.asked.append(count)
        if count > 10:
            raise AnswerTooLarge("it sends more than 16 MiB")
        items = [{"metadata": {"name": str(number)}} for number in range(first, min(first + count, 20))]
        token = str(first + count) if first + count < 20 else ""
        return http.Response(200, json.dumps({"items": items, "metadata": {"continue": token}}).encode())


def test_the_page_size_is_reduced_for_large_objects() -> None:
    session = LargeObjects(Endpoint("https://127.0.0.1:1"))
    session.asked = []
    assert client.Client(session).list("v1", "Secret", keep=name_of) == [str(n) for n in range(20)]
    assert session.asked == [500, 62, 7, 7, 7]


EXPIRED = {"kind": "Status", "message": "The provided continue parameter is too old", "reason": "Expired"}


def test_an_expired_list_resumes_with_the_new_continue_token() -> None:
    gone = reply({**EXPIRED, "metadata": {"continue": "new"}}, 410)
    with talking(in_turn(page("a", token="old"), gone, page("b"))) as (api, server):
        assert api.list("v1", "Pod", keep=name_of) == ["a", "b"]
    assert [r.path.partition("continue=")[2] for r in server.requests] == ["", "old", "new"]


def test_an_expired_list_without_a_new_token_is_restarted_once() -> None:
    gone = reply({**EXPIRED, "metadata": {}}, 410)
    with talking(in_turn(page("a", token="old"), gone, page("a", token="old"), page("b"))) as (api, _):
        assert api.list("v1", "Pod", keep=name_of) == ["a", "b"]
    turns = (page("a", token="old"), gone) * 2
    with talking(in_turn(*turns)) as (api, _), pytest.raises(ApiError, match="too old"):
        api.list("v1", "Pod")


def test_apply_is_server_side_and_forced() -> None:
    with talking(always(reply(MAP))) as (api, server):
        assert api.apply(MAP) == MAP
    [request] = server.requests
    assert (request.method, request.headers["Content-Type"]) == ("PATCH", "application/apply-patch+yaml")
    assert request.path == "/api/v1/namespaces/here/configmaps/x?fieldManager=kubeboot&force=true"
    assert json.loads(request.body) == MAP


def test_an_applied_object_has_only_characters_that_the_servers_yaml_parser_accepts() -> None:
    """It rejects escaped surrogate pairs and raw control characters."""
    obj = {**MAP, "data": {"text": "\U0001f600\x7f\x85"}}
    with talking(always(reply(MAP))) as (api, server):
        api.apply(obj)
    assert json.loads(server.requests[0].body) == obj
    assert '"\U0001f600\\u007f\\u0085"'.encode() in server.requests[0].body


def test_a_dry_run_sets_the_dry_run_parameter() -> None:
    with talking(always(reply(MAP))) as (api, server):
        api.dry_run(MAP)
    assert server.requests[0].path.endswith("&dryRun=All")


class SlowWebhook(http.Session):
    """A fake server that responds to a write only after its webhook's 30-second timeout."""

    def request(self, method: str, path: str, *given: object, **more: object) -> http.Response:
        if method == "GET":
            served = {"name": "customresourcedefinitions", "kind": "CustomResourceDefinition"}
            return http.Response(200, json.dumps({"resources": [{**served, "namespaced": False}]}).encode())
        _, _, timeout = given
        assert isinstance(timeout, float)
        if timeout < 31:
            raise ApiTimeout("the server does not answer: timed out")
        return http.Response(500, b'{"message": "failed calling webhook \\"images\\": deadline exceeded"}')


def test_a_dry_run_waits_until_the_server_reports_which_webhook_timed_out() -> None:
    with pytest.raises(ApiError, match='failed calling webhook "images"'):
        client.Client(SlowWebhook(Endpoint("https://127.0.0.1:1"))).dry_run(MAP)


def test_only_a_custom_resource_definition_may_take_long_to_apply() -> None:
    api = client.Client(SlowWebhook(Endpoint("https://127.0.0.1:1")))
    kind = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    with pytest.raises(ApiError, match="failed calling webhook"):
        api.apply({**kind, "metadata": {"name": "routes.example.com"}})
    with pytest.raises(ApiTimeout):
        api.apply(MAP)


def test_create_posts_to_the_collection() -> None:
    with talking(always(reply(MAP, 201))) as (api, server):
        api.create(MAP)
    assert (server.requests[0].method, server.requests[0].path) == (
        "POST",
        "/api/v1/namespaces/here/configmaps?fieldManager=kubeboot",
    )


def test_a_merge_patch() -> None:
    with talking(always(reply(MAP))) as (api, server):
        api.patch_merge("v1", "Node", "cp-1", {"spec": {"taints": None}})
    [request] = server.requests
    assert request.headers["Content-Type"] == "application/merge-patch+json"
    assert request.path.startswith("/api/v1/nodes/cp-1?")
    assert json.loads(request.body) == {"spec": {"taints": None}}


def test_delete_returns_whether_the_object_existed() -> None:
    with talking(in_turn(reply({"kind": "Status"}), failure(404, "gone"))) as (api, _):
        assert api.delete("v1", "Secret", "x", "here")
        assert not api.delete("v1", "Secret", "x", "here")


def test_delete_returns_true_if_the_object_was_deleted_but_the_response_was_lost() -> None:
    with talking(in_turn(failure(504, "timeout"), failure(404, "gone"))) as (api, _):
        assert api.delete("v1", "Secret", "x", "here")


def test_delete_with_a_uid_does_not_delete_another_pod_of_the_same_name() -> None:
    with talking(always(failure(409, "the UID in the precondition does not match"))) as (api, server):
        assert not api.delete("v1", "Pod", "db-0", "here", now=True, uid="u-1")
    options = json.loads(server.requests[0].body)
    assert (options["gracePeriodSeconds"], options["preconditions"]) == (0, {"uid": "u-1"})


def test_other_kinds_are_discovered_once() -> None:
    rows = {"resources": [{"name": "things/status", "kind": "Thing", "namespaced": True},
                          {"name": "things", "kind": "Thing", "namespaced": True}]}  # fmt: skip
    table = {"/apis/a.example/v1": reply(rows), "/apis/a.example/v1/namespaces/n/things/t": reply({"a": 1})}
    with talking(by_path(table)) as (api, server):
        for _ in range(2):
            assert api.get("a.example/v1", "Thing", "t", "n") == {"a": 1}
        assert [request.path for request in server.requests].count("/apis/a.example/v1") == 1


def test_an_unknown_kind_reads_as_absent_and_cannot_be_applied() -> None:
    thing = {"apiVersion": "a.example/v1", "kind": "Thing", "metadata": {"name": "t"}}
    with talking(by_path({})) as (api, _):
        assert api.get("a.example/v1", "Thing", "t") is None
        assert api.list("a.example/v1", "Thing") == []
        assert not api.delete("a.example/v1", "Thing", "t")
        with pytest.raises(ApiError, match=r"does not serve the kind Thing in a\.example/v1"):
            api.apply(thing)


@pytest.mark.parametrize(
    ("status", "error"),
    [(401, ApiAccessDenied), (403, ApiAccessDenied), (409, ApiError), (422, ApiError), (503, ApiBusy)],
)
def test_errors_contain_the_apis_message_and_never_the_token(
    status: int, error: type[errors.KubebootError]
) -> None:
    with (
        talking(always(failure(status, "because of this")), token=TOKEN) as (api, server),
        pytest.raises(error) as caught,
    ):
        api.apply(MAP)
    assert type(caught.value) is error
    assert status == 401 or "because of this" in caught.value.message
    assert isinstance(caught.value, ApiError) or caught.value.hint
    assert TOKEN not in repr(caught.value) + str(caught.value.hint)
    assert server.requests[0].headers["Authorization"] == f"Bearer {TOKEN}"


def test_a_response_that_is_not_an_object_is_an_error() -> None:
    with (
        talking(always(Reply(200, b"<html>"))) as (api, _),
        pytest.raises(ApiUnavailable, match="is not a Kubernetes API server"),
    ):
        api.get("v1", "Node", "x")


def test_a_request_to_a_busy_server_is_retried() -> None:
    busy = failure(429, "slow down")
    with talking(in_turn(busy, busy, reply(MAP))) as (api, server):
        assert api.apply(MAP) == MAP
    assert len(server.requests) == 3


def test_the_retry_after_header_is_honoured(retry_clock: waiting.Clock) -> None:
    start = retry_clock.now()
    with (
        tls.serving(in_turn(Reply(503, headers={"Retry_After": "30"}), reply(MAP))) as server,
        contextlib.closing(client.Client(http.Session(endpoint(server)))) as api,
    ):
        assert api.apply(MAP) == MAP
    assert 30 <= retry_clock.now() - start < 60


def test_an_eviction_blocked_by_a_disruption_budget_names_the_budget() -> None:
    causes = [{"reason": "DisruptionBudget", "message": "The disruption budget web needs 2 healthy pods"}]
    refusal = {"kind": "Status", "message": "Cannot evict pod.", "details": {"causes": causes}}
    with talking(always(reply(refusal, 429))) as (api, server):
        assert api.evict("x", "here") == "Cannot evict pod. The disruption budget web needs 2 healthy pods"
        assert [(r.method, r.path) for r in server.requests] == [
            ("POST", "/api/v1/namespaces/here/pods/x/eviction")
        ]


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (failure(429, 'admission webhook "vm.example.org" denied the request: migrating'), "migrating"),
        (Reply(429, b"Too many requests, try again later.\n", headers={"Retry_After": "1"}), "again later."),
        *(
            (
                failure(status, 'admission webhook "strimzi.io" denied the request: it will be rolled'),
                "rolled",
            )
            for status in (400, 500, 503)
        ),
    ],
    ids=["a webhook", "flow control", "a webhook's 400", "a webhook's 500", "a webhook's 503"],
)
def test_every_429_and_every_denial_by_a_webhook_postpones_an_eviction(answer: Reply, reason: str) -> None:
    """The drain asks again for as long as --drain-timeout allows."""
    with talking(always(answer)) as (api, server):
        assert str(api.evict("x", "here")).endswith(reason)
    assert len(server.requests) == 1


def test_an_eviction_does_not_affect_a_newer_pod_of_the_same_name() -> None:
    """A StatefulSet's replacement pod has the same name, on another machine."""
    with talking(always(failure(409, "the UID in the precondition does not match"))) as (api, server):
        assert api.evict("db-0", "here", "u-1") == "the UID in the precondition does not match"
    assert json.loads(server.requests[0].body)["deleteOptions"] == {"preconditions": {"uid": "u-1"}}


def test_an_eviction_from_a_terminating_namespace_returns_a_reason_so_that_the_drain_retries() -> None:
    causes = [{"reason": "NamespaceTerminating", "message": "namespace here is being terminated"}]
    refusal = {"kind": "Status", "message": "pods x is forbidden.", "details": {"causes": causes}}
    with talking(always(reply(refusal, 403))) as (api, _):
        assert api.evict("x", "here") == "pods x is forbidden. namespace here is being terminated"


@pytest.mark.parametrize(
    "busy",
    [
        Reply(503, headers={"Retry_After": "1"}),
        failure(500, "etcdserver: leader changed"),
    ],
)
def test_an_eviction_is_retried_like_any_other_request(busy: Reply) -> None:
    with talking(in_turn(busy, reply({"kind": "Status"}, 201))) as (api, server):
        assert api.evict("x", "here") is None
    assert len(server.requests) == 2


@pytest.mark.parametrize(
    ("said", "hint"),
    [
        ('nodes is forbidden: User "me" cannot list resource "nodes"', "administrator's kubeconfig"),
        ('pods "x" is forbidden: exceeded quota: small', "an admission rule"),
        ('admission webhook "policy.example.org" denied the request: no', "an admission rule"),
    ],
)
def test_rbac_and_admission_denials_have_different_hints(said: str, hint: str) -> None:
    with talking(always(failure(403, said))) as (api, _), pytest.raises(ApiAccessDenied) as caught:
        api.apply(MAP)
    assert hint in str(caught.value.hint)


def test_a_full_etcd_is_reported_with_a_hint() -> None:
    full = failure(500, "etcdserver: mvcc: database space exceeded")
    with talking(always(full)) as (api, server), pytest.raises(ApiError) as caught:
        api.apply(MAP)
    assert "defragment etcd" in str(diagnosis.hint_of(caught.value)) and len(server.requests) == 1
    assert caught.value.symptoms


@pytest.mark.parametrize("answer", [reply({"kind": "Status"}, 201), failure(404, "not found")])
def test_an_eviction_is_granted_or_not_needed(answer: Reply) -> None:
    with talking(always(answer)) as (api, _):
        assert api.evict("x", "here") is None


def test_an_eviction_that_fails_for_another_reason_is_an_error() -> None:
    with (
        talking(always(failure(500, "two budgets"))) as (api, _),
        pytest.raises(ApiError, match="two budgets"),
    ):
        api.evict("x", "here")
