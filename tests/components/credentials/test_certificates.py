"""Certificates use kubeadm's layout and names, are reissued only when necessary, and keep their keys."""

from __future__ import annotations

import pytest

from kubeboot.config import spec as config_spec
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ApiServer
from kubeboot.engine.step import Drift, Later, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import inspect, pem
from tests.fakes.host import FakeHost
from tests.fakes.pki import AT
from tests.fakes.pki_steps import DAY, PKI, SPEC, check, pki, run, steps
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim


@pytest.fixture
def host() -> FakeHost:
    return FakeHost("cp-1")


@pytest.fixture
def done(host: FakeHost) -> FakeHost:
    run(host, steps())
    return host


def test_the_step_ids_that_other_steps_depend_on_are_stable() -> None:
    assert list(steps()) == [
        "pki/ca", "pki/front-proxy-ca", "pki/etcd-ca", "pki/sa", "pki/apiserver",
        "pki/apiserver-kubelet-client", "pki/kubelet-server", "pki/front-proxy-client",
        "pki/controller-manager", "pki/scheduler", "pki/controller-manager-server", "pki/scheduler-server",
        "pki/etcd-server", "pki/etcd-peer", "pki/etcd-healthcheck-client", "pki/apiserver-etcd-client",
    ]  # fmt: skip


def test_every_step_converges_and_is_taken_back() -> None:
    vals = Values()
    host = FakeHost("cp-1")
    for step in steps().values():
        assert converges(step, host, vals).change == "create"
        for key in step.produces:
            vals.put(key, step.read(Target(host, NoApi()).view, key))


def test_the_layout_is_kubeadms_with_pairs_for_the_controllers_and_the_kubelet(done: FakeHost) -> None:
    modes = {name: file.mode for name, file in pki(done).items()}
    pairs = (
        "ca", "front-proxy-ca", "etcd/ca", "apiserver", "apiserver-kubelet-client", "front-proxy-client",
        "etcd/server", "etcd/peer", "etcd/healthcheck-client", "apiserver-etcd-client",
        "controller-manager/client", "scheduler/client", "kubelet-server",
        "controller-manager/kube-controller-manager", "scheduler/kube-scheduler",
    )  # fmt: skip
    wanted = {f"{name}.crt": 0o644 for name in pairs} | {f"{name}.key": 0o600 for name in pairs}
    assert modes == wanted | {"sa.key": 0o600, "sa.pub": 0o600}


def test_the_apiserver_certificate_has_all_expected_names(done: FakeHost) -> None:
    found = pem.certificates(done.read(f"{PKI}/apiserver.crt") or b"")[0]
    assert inspect.alternative_names(found) == {
        "127.0.0.1", "::1", "localhost", "kubernetes", "kubernetes.default", "kubernetes.default.svc",
        "kubernetes.default.svc.cluster.local", "cp-1", "10.0.0.11", "10.96.0.1", "api.example.org",
    }  # fmt: skip


def test_a_second_run_changes_nothing(done: FakeHost) -> None:
    before, writes = done.snapshot(), len(done.changes)
    _, found = run(done, steps(at=AT + 300 * DAY))
    assert set(found.values()) == {Ok()}
    assert (done.snapshot(), len(done.changes)) == (before, writes)


def test_steps_show_no_secret_and_no_clock() -> None:
    text = repr(tuple(steps().values()))
    assert "PRIVATE" not in text
    assert "clock" not in text


@pytest.mark.slow
@pytest.mark.parametrize("after", [False, True], ids=["before the write", "after the write"])
@pytest.mark.parametrize("write", range(1, 27))
def test_the_run_after_a_kill_at_any_write_keeps_every_key(host: FakeHost, write: int, after: bool) -> None:
    host.fail_at(write, CommandFailed("killed"), after=after)
    with pytest.raises(CommandFailed):
        run(host, steps())
    host.faults.clear()
    keys = {name: file for name, file in pki(host).items() if name.endswith(".key")}
    run(host, steps())
    assert len(pki(host)) == 32
    assert {name: pki(host)[name] for name in keys} == keys
    assert set(run(host, steps())[1].values()) == {Ok()}


def _reissued(host: FakeHost, step_id: str, todo: dict[str, Step], file: str) -> str:
    """Return the drift summary of a step, and assert that it reissues the certificate for the same key."""
    key, old = host.read(f"{PKI}/{file}.key"), host.read(f"{PKI}/{file}.crt")
    vals, _ = run(host, {name: step for name, step in todo.items() if step.produces})
    found = converges(todo[step_id], host, vals)
    assert found.change == "change"
    assert (host.read(f"{PKI}/{file}.key"), host.read(f"{PKI}/{file}.crt") == old) == (key, False)
    return found.summary


def test_a_new_name_is_signed_for_the_same_key(done: FakeHost) -> None:
    api_server = ApiServer(cert_sans=("10.0.0.5", "vip.example.org"))
    todo = steps(SPEC.model_copy(update={"api_server": api_server}))
    told = _reissued(done, "pki/apiserver", todo, "apiserver")
    assert told == "apiserver.crt lacks the names 10.0.0.5, vip.example.org"


def test_a_moved_machine_gets_new_names(done: FakeHost) -> None:
    moved = steps(node=NodeSettings("cp-1", "10.0.0.99", "control_plane"))
    assert _reissued(done, "pki/etcd-peer", moved, "etcd/peer") == "etcd/peer.crt lacks the name 10.0.0.99"


def test_obsolete_names_do_not_cause_a_reissue(host: FakeHost) -> None:
    run(host, steps(SPEC.model_copy(update={"api_server": ApiServer(cert_sans=("10.0.0.5",))})))
    assert set(run(host, steps())[1].values()) == {Ok()}


@pytest.mark.parametrize(
    ("days", "told"),
    [(340, "apiserver.crt expires in 25 days"), (400, "apiserver.crt expired on 2027-06-01")],
)
def test_an_old_certificate_is_renewed(done: FakeHost, days: int, told: str) -> None:
    assert _reissued(done, "pki/apiserver", steps(at=AT + days * DAY), "apiserver") == told


def test_a_short_lived_certificate_is_renewed_in_the_last_third_of_its_validity(host: FakeHost) -> None:
    certificates_ = config_spec.Certificates(validity_days=6)
    spec = SPEC.model_copy(update={"certificates": certificates_})
    run(host, steps(spec))
    assert set(run(host, steps(spec, AT + 4 * DAY))[1].values()) == {Ok()}
    assert isinstance(run(host, steps(spec, AT + 4.5 * DAY))[1]["pki/apiserver"], Drift)


def test_one_day_certificates_can_be_created(host: FakeHost) -> None:
    spec = SPEC.model_copy(update={"certificates": config_spec.Certificates(validity_days=1)})
    run(host, steps(spec))
    assert set(run(host, steps(spec))[1].values()) == {Ok()}


def test_a_changed_algorithm_does_not_replace_existing_keys(done: FakeHost) -> None:
    spec = SPEC.model_copy(update={"certificates": config_spec.Certificates(algorithm="RSA-2048")})
    assert set(run(done, steps(spec))[1].values()) == {Ok()}


def test_the_algorithm_is_as_configured(host: FakeHost) -> None:
    run(
        host,
        steps(SPEC.model_copy(update={"certificates": config_spec.Certificates(algorithm="ECDSA-P384")})),
    )
    assert {pem.private_key(f.data).key_size for name, f in pki(host).items() if name.endswith(".key")} == {
        384
    }


@pytest.mark.parametrize("data", [b"", b"rubbish"])
def test_a_broken_certificate_is_reissued(done: FakeHost, data: bytes) -> None:
    done.write(f"{PKI}/etcd/server.crt", data)
    told = _reissued(done, "pki/etcd-server", steps(), "etcd/server")
    assert told == "etcd/server.crt is not a readable certificate"


def test_a_lost_key_is_recreated_with_its_certificate(done: FakeHost) -> None:
    vals, _ = run(done, steps())
    done.remove(f"{PKI}/apiserver.key")
    found = converges(steps()["pki/apiserver"], done, vals)
    assert found.summary == "apiserver.crt has no private key"


def test_the_mode_and_owner_of_an_exposed_key_are_corrected(done: FakeHost) -> None:
    vals, _ = run(done, steps())
    done.chmod(f"{PKI}/apiserver.key", 0o644)
    step = steps()["pki/apiserver"]
    assert converges(step, done, vals).summary == "apiserver.key has mode 0644 instead of 0600"
    done.chmod(f"{PKI}/apiserver.key", 0o600, "etcd:root")
    assert converges(step, done, vals).summary == "apiserver.key belongs to user 990 instead of root"


def test_stricter_modes_are_left_alone(done: FakeHost) -> None:
    for name in pki(done):
        done.chmod(f"{PKI}/{name}", 0o400)
    assert set(run(done, steps())[1].values()) == {Ok()}


def test_the_check_of_a_leaf_certificate_is_deferred_until_its_ca_is_known(done: FakeHost) -> None:
    assert check(done, steps()["pki/apiserver"]) == Later("the CA certificate ca")
    assert isinstance(check(FakeHost("cp-1"), steps()["pki/apiserver"]), Drift)
