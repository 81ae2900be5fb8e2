"""The client of etcd's gRPC gateway over real mutual TLS: requests, choice of member and responses."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator

import pytest

from kubeboot.base import errors
from kubeboot.kube.etcd import etcd_api, etcd_client
from kubeboot.kube.etcd.etcd_api import EtcdRefused, EtcdUnavailable, Member
from kubeboot.kube.etcd.etcd_client import Client
from tests.fakes import tls
from tests.fakes.etcd import LATER, TOO_MANY, FakeEtcd, member
from tests.fakes.tls import Reply, Request, Server

CA = tls.authority("etcd-ca")
Clients = Callable[..., Client]
DEAD = "https://127.0.0.1:1"


def listed(url: str) -> Callable[[Request], Reply]:
    """Return a handler that lists a voting member and an unstarted learner, as etcd 3.7 does."""
    voter = {"ID": "8630161756594109333", "name": "cp-1", "peerURLs": ["https://192.0.2.11:2380"],
             "clientURLs": [url]}  # fmt: skip
    learner = {"ID": "1", "peerURLs": ["https://192.0.2.12:2380"], "isLearner": True}
    return lambda request: tls.reply({"header": {"member_id": "1"}, "members": [learner, voter]})


@pytest.fixture
def server() -> Iterator[Server]:
    with tls.serving(listed(""), "localhost", signer=CA, clients=CA.certificate) as made:
        made.answer = listed(made.url)
        yield made


@pytest.fixture
def client() -> Iterator[Callable[..., Client]]:
    made: list[Client] = []

    def make(*servers: str) -> Client:
        made.append(Client(etcd_client.issue_credentials(CA), servers))
        return made[-1]

    yield make
    for one in made:
        one.close()


def no(message: str, status: int = 400) -> Callable[[Request], Reply]:
    return lambda request: tls.reply({"error": message, "message": message, "code": 9}, status)


def test_members_are_read_with_a_certificate_signed_in_memory(client: Clients, server: Server) -> None:
    voter, learner = client(server.url).members()
    assert (voter.id, voter.name, voter.learner) == ("8630161756594109333", "cp-1", False)
    assert (learner.name, learner.learner, learner.client_urls) == ("", True, ())
    assert voter.has_peer("192.0.2.11") and not voter.has_peer("192.0.2.1")
    assert [r.path for r in server.requests] == ["/v3/cluster/member/list"]


def test_the_member_that_responded_is_tried_first_after_another_has_failed(
    client: Clients, server: Server
) -> None:
    made = client(DEAD, server.url)
    made.members()
    assert made._servers[0] == server.url


def test_an_error_is_raised_if_no_member_responds(client: Clients) -> None:
    with pytest.raises(EtcdUnavailable, match="no etcd member responds"):
        client(DEAD).members()


def test_membership_requests_identify_the_member(client: Clients, server: Server) -> None:
    made, one = client(server.url), Member("7", "cp-3", ("https://192.0.2.13:2380",))
    made.add_learner("https://192.0.2.12:2380")
    made.promote(one)
    made.set_peer_url(one, "https://192.0.2.99:2380")
    made.remove(one)
    said = [(r.path.rpartition("/")[2], json.loads(r.body)) for r in server.requests]
    assert said == [
        ("add", {"peerURLs": ["https://192.0.2.12:2380"], "isLearner": True}),
        ("promote", {"ID": "7"}),
        ("update", {"ID": "7", "peerURLs": ["https://192.0.2.99:2380"]}),
        ("remove", {"ID": "7"}),
    ]


@pytest.mark.parametrize(
    ("message", "later"),
    [
        (LATER, True),
        (TOO_MANY, True),
        ("etcdserver: unhealthy cluster", True),
        ("etcdserver: member ID already exist", False),
    ],
)
def test_a_refusal_indicates_whether_a_retry_can_succeed(
    client: Clients, server: Server, message: str, later: bool
) -> None:
    server.answer = no(message)
    with pytest.raises(EtcdRefused) as raised:
        client(server.url).promote(member(2))
    assert raised.value.is_temporary is later and message in raised.value.message


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (503, "etcdserver: unhealthy cluster"),
        (400, "etcdserver: re-configuration failed due to not enough started members"),
        (403, "etcdserver: permission denied"),
        (404, "etcdserver: member not found"),
        (409, "etcdserver: member ID already exist"),
        (412, "etcdserver: too many learner members in cluster"),
        (500, "etcdserver: corrupt cluster"),
    ],
)
def test_a_refusal_by_a_running_member_is_not_treated_as_unavailability(
    client: Clients, server: Server, status: int, message: str
) -> None:
    server.answer = no(message, status)
    with pytest.raises(EtcdRefused, match=message):
        client(server.url, DEAD).add_learner("https://192.0.2.12:2380")
    assert len(server.requests) == 1


@pytest.mark.parametrize(
    ("status", "message"),
    [
        (503, "etcdserver: no leader"),
        (503, "etcdserver: leader changed"),
        (503, "etcdserver: server stopped"),
        (503, "etcdserver: request timed out, possibly due to connection lost"),
        (503, "connection error: desc = transport: Error while dialing"),
        (504, "context deadline exceeded"),
        (400, "etcdserver: rpc not supported for learner"),
    ],
)
def test_a_member_that_cannot_serve_the_request_is_skipped(
    client: Clients, server: Server, status: int, message: str
) -> None:
    with tls.serving(no(message, status), "localhost", signer=CA, clients=CA.certificate) as other:
        assert len(client(other.url, server.url).members()) == 2
        assert len(other.requests) == 1


def test_a_member_without_a_leader_is_not_healthy(client: Clients, server: Server) -> None:
    made = client(server.url)
    voter, learner = made.members()
    server.answer = lambda request: tls.reply({"leader": "7"})
    assert made.health_problem(voter) is None
    server.answer = lambda request: tls.reply({"leader": "0"})
    assert "no leader" in str(made.health_problem(voter))
    assert "not been started" in str(made.health_problem(learner))


def test_a_member_is_not_healthy_if_another_member_responds_at_its_address(
    client: Clients, server: Server
) -> None:
    made = client(server.url)
    voter, _ = made.members()
    for who, problem in ((voter.id, None), ("7", f"{server.url} now belongs to another member, not cp-1")):
        server.answer = lambda request, who=who: tls.reply({"header": {"member_id": who}, "leader": "7"})  # type: ignore[misc]
        assert made.health_problem(voter) == problem
    with pytest.raises(errors.Unreachable, match="another member"):
        made.member_status(voter)


def test_a_refused_change_succeeds_if_it_has_been_applied() -> None:
    done = iter([False, True])

    def refuse() -> None:
        raise EtcdRefused("etcd says: can only promote a learner member")

    etcd_api.retry_until_applied(refuse, lambda: next(done))


def test_a_permanent_refusal_is_not_retried() -> None:
    asked = []

    def refuse() -> None:
        asked.append(1)
        raise EtcdRefused("etcd says: permission denied")

    with pytest.raises(EtcdRefused):
        etcd_api.retry_until_applied(refuse, lambda: False)
    assert asked == [1]


def test_removing_a_learner_never_endangers_quorum() -> None:
    found = FakeEtcd(member(1), member(2, learner=True))
    assert etcd_api.quorum_problem(found, found.members()[1]) is None
