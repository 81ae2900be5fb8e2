"""Cluster discovery: what a joining machine trusts, what it rejects, and the error messages."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import socket
import threading
from collections.abc import Callable, Iterator

import pytest

from kubeboot.base import clocks, errors, timeouts, waiting
from kubeboot.kube.bootstrap import discovery
from kubeboot.kube.bootstrap.discovery import Discovery, discover
from kubeboot.kube.clients import http
from kubeboot.kube.objects import configmaps
from kubeboot.pki import build, tokens
from tests.fakes import pauses, tls
from tests.fakes.signer import sign_cluster_info
from tests.fakes.tls import Reply, Request, failure, reply

pytestmark = pytest.mark.sim

TOKEN = tokens.parse("abcdef.0123456789abcdef")
OTHER = tokens.parse("abcdef.fedcba9876543210")
PIN = tokens.pin(tls.authority().certificate)


@pytest.fixture(autouse=True)
def clock() -> Iterator[pauses.Pauses]:
    with pauses.skipped() as made:
        yield made


@dataclasses.dataclass
class Cluster:
    """A fake API server that signs cluster-info for the `signed` tokens and accepts the `known` tokens."""

    signed: list[tokens.BootstrapToken]
    known: list[tokens.BootstrapToken]
    bundle: bytes = tls.authority().certificate
    where: str = "10.0.0.11:8443"
    asked: int = 0
    change: Callable[[Cluster, int], None] = lambda *_: None

    def __call__(self, request: Request) -> Reply:
        assert request.path == discovery.CLUSTER_INFO_PATH or "Authorization" in request.headers
        if request.path == discovery.CLUSTER_INFO_PATH:
            assert "Authorization" not in request.headers
            self.asked += 1
            self.change(self, self.asked)
            return reply(self.info())
        bearer = request.headers["Authorization"].removeprefix("Bearer ")
        if bearer not in [token.text for token in self.known]:
            return failure(401, "Unauthorized")
        return reply({"gitVersion": "v1.37.3"})

    def info(self) -> dict[str, object]:
        made = configmaps.cluster_info(self.bundle, self.where)
        text = made["data"][configmaps.CLUSTER_INFO_KEY]
        signatures = {
            tokens.SIGNATURE_PREFIX + token.id: sign_cluster_info(text, token) for token in self.signed
        }
        return {**made, "data": {**made["data"], **signatures}}


@contextlib.contextmanager
def serving(answer: tls.Answer, **more: object) -> Iterator[tls.Server]:
    with tls.serving(answer, "kubernetes", **more) as server:  # type: ignore[arg-type]
        yield server


def search(address: str, token: tokens.BootstrapToken = TOKEN, pin: str = PIN) -> Discovery:
    return Discovery(address, token, [pin])


def refused(address: str, reason: str, within: float = 9.0, **more: str) -> errors.KubebootError:
    """Assert that discovery fails with `reason` within the time limit, and return the error."""
    with pytest.raises(errors.KubebootError) as caught:
        discover(search(address, **more))  # type: ignore[arg-type]
    assert caught.value.reason == reason
    assert caught.value.hint
    assert waiting.CLOCK.now() < within
    said = f"{caught.value} {caught.value.hint}"
    assert TOKEN.secret not in said and OTHER.secret not in said
    return caught.value


def test_a_cluster_with_a_valid_signature_and_the_pinned_ca_is_trusted() -> None:
    cluster = Cluster([TOKEN], [TOKEN])
    with serving(cluster) as server:
        api, authority = discover(search(server.address))
        with contextlib.closing(api):
            assert api.version() == "v1.37.3"
    assert authority == tls.authority().certificate
    assert cluster.asked == 2


def test_no_token_is_sent_over_a_connection_that_is_not_verified() -> None:
    """The server's certificate is not from the pinned CA.

    In all tests, Cluster.__call__ also rejects a token in a request for cluster-info.
    """
    with serving(Cluster([TOKEN], [TOKEN]), signer=tls.authority("somebody")) as server:
        error = refused(server.address, "KB_DISCOVERY_UNTRUSTED")
    assert error.exit_code == 5
    assert all("Authorization" not in request.headers for request in server.requests)


def test_certificate_dates_that_do_not_match_the_local_clock_are_reported_as_such() -> None:
    at = clocks.utc_now() + datetime.timedelta(hours=1)
    with serving(Cluster([TOKEN], [TOKEN]), at=at) as server:
        error = refused(server.address, "KB_CERTIFICATE_DATES")
    assert error.exit_code == 5 and "this machine's clock" in error.message


def test_a_ca_pin_mismatch_reports_both_pins() -> None:
    wrong = "sha256:" + "0" * 64
    with serving(Cluster([TOKEN], [TOKEN])) as server:
        error = refused(server.address, "KB_CA_PIN_MISMATCH", pin=wrong)
        assert len(server.requests) == 1
    assert wrong in error.message and PIN in error.message


def test_only_the_pinned_ca_of_a_bundle_is_used_to_verify_the_server() -> None:
    """Anyone who knows the token could sign a bundle that contains their own CA."""
    both = tls.authority("intruder").certificate + tls.authority().certificate
    with serving(Cluster([TOKEN], [TOKEN], both), signer=tls.authority("intruder")) as server:
        refused(server.address, "KB_DISCOVERY_UNTRUSTED")


def test_a_bundle_with_an_additional_new_ca_is_returned_in_full() -> None:
    both = tls.authority("next").certificate + tls.authority().certificate
    with serving(Cluster([TOKEN], [TOKEN], both)) as server:
        api, authority = discover(search(server.address))
        api.close()
    assert authority == both


def test_a_token_with_a_wrong_secret_is_rejected() -> None:
    with serving(Cluster([TOKEN], [TOKEN])) as server:
        error = refused(server.address, "KB_TOKEN_INVALID", token=OTHER)  # type: ignore[arg-type]
    assert "abcdef" in error.message


def test_an_unknown_or_expired_token_is_reported_immediately() -> None:
    with serving(Cluster([], [])) as server:
        error = refused(server.address, "KB_TOKEN_UNKNOWN", within=0.1)
    assert "expired" in error.message


def test_an_expired_token_is_rejected_even_if_its_signature_is_still_present() -> None:
    with serving(Cluster([TOKEN], [])) as server:
        refused(server.address, "KB_TOKEN_UNKNOWN", within=0.1)


def test_discovery_waits_for_the_signature_of_a_valid_token() -> None:
    def sign(cluster: Cluster, asked: int) -> None:
        cluster.signed = [TOKEN] if asked > 5 else []

    with serving(Cluster([], [TOKEN], change=sign)) as server:
        discover(search(server.address))[0].close()
        versions = [request for request in server.requests if request.path == "/version"]
    assert len(versions) == 2


def test_discovery_times_out_if_the_cluster_never_signs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery, "SIGNED_WITHIN", 3.0)
    with serving(Cluster([], [TOKEN])) as server:
        error = refused(server.address, "KB_TOKEN_UNSIGNED", within=5)
    assert isinstance(error, errors.TimedOut)


def test_the_signature_timeout_error_reports_the_scaled_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discovery, "SIGNED_WITHIN", 3.0)
    with (
        timeouts.scaled_by(2),
        serving(Cluster([], [TOKEN])) as server,
        pytest.raises(errors.TimedOut, match="waited 6s"),
    ):
        discover(search(server.address))


def test_a_signature_that_is_not_a_string_is_ignored() -> None:
    class Odd(Cluster):
        def info(self) -> dict[str, object]:
            made = configmaps.cluster_info(self.bundle, self.where)
            return {**made, "data": {**made["data"], tokens.SIGNATURE_PREFIX + TOKEN.id: 5}}

    with serving(Odd([], [])) as server:
        refused(server.address, "KB_TOKEN_UNKNOWN", within=0.1)


def test_discovery_retries_until_a_changed_cluster_info_is_signed_again() -> None:
    def move(cluster: Cluster, asked: int) -> None:
        cluster.signed = [OTHER] if asked < 3 else [TOKEN]

    with serving(Cluster([TOKEN], [TOKEN], change=move)) as server:
        discover(search(server.address))[0].close()


def test_a_cluster_info_that_differs_over_the_verified_connection_is_rejected() -> None:
    def lie(cluster: Cluster, asked: int) -> None:
        cluster.where = "10.0.0.66:8443" if asked == 1 else "10.0.0.11:8443"

    with serving(Cluster([TOKEN], [TOKEN], change=lie)) as server:
        refused(server.address, "KB_DISCOVERY_CHANGED")


def test_a_refused_connection_is_reported_as_unreachable() -> None:
    with socket.socket() as sock:
        sock.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{sock.getsockname()[1]}"
    error = refused(address, "KB_DISCOVERY_UNREACHABLE")
    assert isinstance(error, errors.Unreachable)
    assert address in error.message and "connection refused" in error.message


def test_a_server_that_never_responds_is_reported_as_unreachable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http, "CONNECT", 0.02)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        error = refused(f"127.0.0.1:{listener.getsockname()[1]}", "KB_DISCOVERY_UNREACHABLE")
    assert "timed out" in error.message


def test_a_server_without_tls_is_reported_as_not_kubernetes() -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=_greet, args=(listener,))
        thread.start()
        refused(f"127.0.0.1:{listener.getsockname()[1]}", "KB_DISCOVERY_NOT_KUBERNETES")
        thread.join()


def _greet(listener: socket.socket) -> None:
    connection, _ = listener.accept()
    with connection:
        connection.sendall(b"HTTP/1.0 400 Bad Request\r\n\r\n")


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (Reply(200, b"<html>welcome</html>"), "KB_DISCOVERY_NOT_KUBERNETES"),
        (Reply(404, b"nothing here"), "KB_DISCOVERY_NOT_KUBERNETES"),
        (reply({"hello": "world"}), "KB_DISCOVERY_NOT_KUBERNETES"),
        (failure(404, 'configmaps "cluster-info" not found'), "KB_NO_CLUSTER_INFO"),
        (failure(403, 'User "system:anonymous" cannot get'), "KB_DISCOVERY_FORBIDDEN"),
        (failure(401, "Unauthorized"), "KB_DISCOVERY_FORBIDDEN"),
        (Reply(503, b"no server"), "KB_DISCOVERY_UNREACHABLE"),
        (Reply(hang_up=True), "KB_DISCOVERY_UNREACHABLE"),
        (reply({"kind": "ConfigMap", "data": {}}), "KB_NO_CLUSTER_INFO"),
        (reply({"kind": "ConfigMap", "data": {"kubeconfig": "x: ["}}), "KB_NO_CLUSTER_INFO"),
        (reply({"kind": "ConfigMap", "data": {"kubeconfig": 5}}), "KB_NO_CLUSTER_INFO"),
        (reply({"kind": "ConfigMap", "data": "text"}), "KB_NO_CLUSTER_INFO"),
        (Reply(200, b"[" * 100_000), "KB_DISCOVERY_NOT_KUBERNETES"),
        (reply({"kind": "ConfigMap", "data": {"large": "x" * (5 << 20)}}), "KB_DISCOVERY_NOT_KUBERNETES"),
    ],
    ids=range(14),
)
def test_each_kind_of_wrong_server_has_its_own_error_reason(answer: Reply, reason: str) -> None:
    with serving(lambda _: answer) as server:
        error = refused(server.address, reason)
    assert server.address in error.message


def test_brief_load_balancer_failures_are_retried() -> None:
    cluster = Cluster([TOKEN], [TOKEN])
    left = [Reply(hang_up=True), Reply(hang_up=True), Reply(503)]
    with serving(lambda request: left.pop(0) if left else cluster(request)) as server:
        discover(search(server.address))[0].close()


def test_an_unreadable_ca_is_a_pin_mismatch() -> None:
    broken = b"-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    with serving(Cluster([TOKEN], [TOKEN], broken)) as server:
        assert "unreadable" in refused(server.address, "KB_CA_PIN_MISMATCH").message


def test_pins_are_case_insensitive() -> None:
    with serving(Cluster([TOKEN], [TOKEN])) as server:
        discover(search(server.address, pin=PIN.upper().replace("SHA256", "sha256")))[0].close()


def test_a_server_certificate_from_the_cluster_ca_with_another_name_is_rejected() -> None:
    """The kubelet of every node has a certificate from the same CA."""
    node: build.KeyPair = tls.authority()
    with tls.serving(Cluster([TOKEN], [TOKEN]), "worker-1", "127.0.0.1", signer=node) as server:
        refused(server.address, "KB_DISCOVERY_UNTRUSTED")


@pytest.mark.parametrize("hours", [0, 25])
def test_an_old_cluster_without_any_token_is_not_mistaken_for_a_new_one(hours: int) -> None:
    created = clocks.utc_now() - datetime.timedelta(hours=hours)

    class Dated(Cluster):
        def info(self) -> dict[str, object]:
            return {**super().info(), "metadata": {"creationTimestamp": f"{created:%Y-%m-%dT%H:%M:%SZ}"}}

    with serving(Dated([], [])) as server:
        error = refused(server.address, "KB_TOKEN_UNKNOWN")
    assert isinstance(error, discovery.TokenRejected) == bool(hours)
