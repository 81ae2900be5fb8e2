"""The bootstrap tokens that `kubeboot init` and `kubeboot token` create."""

from __future__ import annotations

import base64
import datetime
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.components.credentials import bootstrap_token
from kubeboot.engine.step import Drift, Ok, Step
from kubeboot.engine.values import Secret, Values
from kubeboot.kube.bootstrap import bootstrap_tokens
from kubeboot.kube.clients.api import Object
from kubeboot.kube.objects import configmaps
from kubeboot.pki import tokens
from tests.fakes import pauses, tls
from tests.fakes.api import FakeApi
from tests.fakes.cluster import CP, GIVEN, NOON, WHERE, made, on, run, sign

pytestmark = pytest.mark.sim


def token_step(given: tokens.BootstrapToken | None = None, at: datetime.datetime = NOON, **more: Any) -> Step:
    [step] = bootstrap_token.steps(CP, Secret(given) if given else None, clock=lambda: at, **more)
    return step


def held(api: FakeApi, step: Step) -> bootstrap_tokens.StoredToken:
    found: Secret[bootstrap_tokens.StoredToken] = step.read(on(api).view, bootstrap_token.TOKEN)
    return found.reveal()


def test_a_second_init_keeps_the_existing_token() -> None:
    api = FakeApi()
    step = token_step()
    assert isinstance(step.check(on(api).view, Values()), Drift)
    step.apply(on(api), Values())
    assert step.check(on(api).view, Values()) == Ok()
    first = held(api, step)
    assert first.expires == NOON + datetime.timedelta(hours=24)
    later = token_step(at=NOON + datetime.timedelta(hours=23))
    assert later.check(on(api).view, Values()) == Ok()
    assert held(api, later) == first


def test_init_creates_a_new_token_after_its_token_has_expired() -> None:
    api = FakeApi()
    token_step().apply(on(api), Values())
    tomorrow = token_step(at=NOON + datetime.timedelta(hours=24))
    assert isinstance(tomorrow.check(on(api).view, Values()), Drift)
    tomorrow.apply(on(api), Values())
    assert len(bootstrap_tokens.list_all(api)) == 2


def test_init_does_not_reuse_a_token_that_it_did_not_create() -> None:
    api = FakeApi(bootstrap_tokens.to_secret(bootstrap_tokens.StoredToken(GIVEN, description="mine")))
    assert isinstance(token_step().check(on(api).view, Values()), Drift)


def test_a_given_token_is_used_and_is_renewed_if_it_has_expired() -> None:
    api = FakeApi(
        bootstrap_tokens.to_secret(bootstrap_tokens.StoredToken(GIVEN, NOON - datetime.timedelta(hours=1)))
    )
    step = token_step(GIVEN, ttl=datetime.timedelta(hours=2))
    assert isinstance(step.check(on(api).view, Values()), Drift)
    step.apply(on(api), Values())
    assert (held(api, step).token, held(api, step).expires) == (GIVEN, NOON + datetime.timedelta(hours=2))


def test_a_token_with_a_ttl_of_zero_never_expires() -> None:
    api = FakeApi()
    step = token_step(GIVEN, ttl=datetime.timedelta(0))
    step.apply(on(api), Values())
    assert held(api, step).expires is None


def test_another_secret_under_the_same_id_is_not_overwritten() -> None:
    other = tokens.parse("abcdef.fedcba9876543210")
    api = FakeApi(bootstrap_tokens.to_secret(bootstrap_tokens.StoredToken(other)))
    with pytest.raises(errors.KubebootError) as caught:
        token_step(GIVEN).apply(on(api), Values())
    assert caught.value.reason == "KB_TOKEN_EXISTS"
    assert other.secret not in str(caught.value) and GIVEN.secret not in str(caught.value)


def test_the_token_step_settles_when_the_current_cluster_info_is_signed() -> None:
    api = FakeApi()
    step = token_step(GIVEN)
    assert step.settle is not None
    assert step.settle.unmet_reason(on(api).view, Values()) == "the bootstrap token no longer exists"
    step.apply(on(api), Values())
    assert step.settle.unmet_reason(on(api).view, Values()) == "ConfigMap cluster-info does not exist yet"
    run(made(), api)
    assert (
        step.settle.unmet_reason(on(api).view, Values())
        == "cluster-info has no signature for token abcdef yet"
    )
    sign(api, GIVEN)
    assert step.settle.unmet_reason(on(api).view, Values()) is None
    moved = configmaps.cluster_info(tls.authority().certificate, "10.0.0.99:8443")
    api.apply(moved)
    assert (
        step.settle.unmet_reason(on(api).view, Values())
        == "cluster-info's signature for token abcdef is outdated"
    )
    api.unavailable = "gone"
    with pytest.raises(errors.Unreachable, match="gone"):
        step.settle.unmet_reason(on(api).view, Values())


def test_the_token_secret_appears_in_no_repr() -> None:
    api = FakeApi()
    step = token_step(GIVEN)
    found = step.check(on(api).view, Values())
    step.apply(on(api), Values())
    shown = repr(step) + repr(found) + repr(held(api, step))
    assert GIVEN.secret not in shown


def test_tokens_are_listed_by_expiry() -> None:
    def token(name: str, expires: datetime.datetime | None) -> Object:
        return bootstrap_tokens.to_secret(
            bootstrap_tokens.StoredToken(tokens.parse(f"{name}.0123456789abcdef"), expires)
        )

    junk = {**token("broken", None), "data": {"token-id": base64.b64encode(b"x").decode()}}
    other = {**junk, "type": "Opaque", "metadata": {"name": "a", "namespace": "kube-system"}}
    hour = datetime.timedelta(hours=1)
    api = FakeApi(token("never1", None), token("later1", NOON + hour), token("sooner", NOON), junk, other)
    assert [found.token.id for found in bootstrap_tokens.list_all(api)] == ["sooner", "later1", "never1"]


def test_create_and_delete() -> None:
    api = FakeApi()
    bootstrap_tokens.create(api, bootstrap_tokens.StoredToken(GIVEN))
    with pytest.raises(errors.KubebootError, match="a token with the ID abcdef already exists"):
        bootstrap_tokens.create(api, bootstrap_tokens.StoredToken(GIVEN))
    assert bootstrap_tokens.find(api, "abcdef") == bootstrap_tokens.StoredToken(GIVEN)
    assert bootstrap_tokens.delete(api, "abcdef")
    assert not bootstrap_tokens.delete(api, "abcdef")


def test_wait_until_signed_returns_once_cluster_info_is_signed_or_times_out() -> None:
    api = FakeApi()
    run(made(), api)
    waits: list[float] = []

    def pause(seconds: float) -> None:
        waits.append(seconds)
        if len(waits) == 2:
            sign(api, GIVEN)

    with pauses.skipped(pause):
        bootstrap_tokens.wait_until_signed(api, GIVEN)
    assert len(waits) == 2
    with pytest.raises(errors.TimedOut, match="no signature for token zzzzzz"):
        bootstrap_tokens.wait_until_signed(api, tokens.parse("zzzzzz.0123456789abcdef"), within=-1)


def test_the_join_command() -> None:
    api = FakeApi()
    run(made(), api)
    words = bootstrap_tokens.join_command(api, GIVEN)
    assert words[:5] == ("kubeboot", "join", WHERE, "--token", GIVEN.text)
    assert words[5] == "--discovery-token-ca-cert-hash" and words[6].startswith("sha256:")
