"""A control plane kubelet's client certificate: created before it starts, then rotated by the kubelet."""

from __future__ import annotations

import datetime

import pytest

from kubeboot.base.paths import KUBELET_PKI_DIR
from kubeboot.components.credentials import kubeconfigs
from kubeboot.components.kubelet import kubeconfig
from kubeboot.components.kubelet.certificate import CURRENT_LINK, OWN_FILE
from kubeboot.config import spec
from kubeboot.config.node import NodeSettings
from kubeboot.engine.step import Check, Drift, Later, Ok, Step, Target
from kubeboot.engine.values import Values
from kubeboot.host.api import CommandFailed
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import build, pem, profiles
from tests.fakes.host import FakeHost
from tests.fakes.pki import AT, authority, leaf
from tests.fakes.pki_steps import vals
from tests.fakes.step_contract import converges

pytestmark = pytest.mark.sim

SPEC = spec.ClusterSpec()
CA = authority()
NODE = NodeSettings("cp-1", "10.0.0.11", "control_plane")
DAY = datetime.timedelta(days=1)
ROTATED = f"{KUBELET_PKI_DIR}/kubelet-client-2026-09-01-10-11-12.pem"
PROFILE = profiles.kubelet_profile("cp-1")


def signed(at: datetime.datetime = AT) -> Step:
    """Return the step that signs the kubelet's client certificate on a control plane."""
    return kubeconfigs.init_steps(SPEC, NODE, "x:8443", clock=lambda: at)[-1]


def check(host: FakeHost, step: Step, values: Values | None = None) -> Check:
    return step.check(Target(host, NoApi()).view, values or vals(CA))


def together(pair: build.KeyPair) -> bytes:
    return pair.certificate + pair.key


@pytest.fixture
def done() -> FakeHost:
    host = FakeHost("cp-1")
    signed().apply(Target(host, NoApi()), vals(CA))
    return host


def test_the_step_converges_and_is_undone() -> None:
    assert (
        converges(signed(), FakeHost("cp-1"), vals(CA)).summary
        == "create /var/lib/kubelet/pki/kubelet-client-current.pem"
    )


def test_the_files_have_the_layout_of_the_kubelets_certificate_store(done: FakeHost) -> None:
    """See client-go util/certificate: an absolute symlink to a root-only file, leaf before key."""
    assert done.symlinks == {CURRENT_LINK: OWN_FILE}
    data = done.files[OWN_FILE].data
    assert data.index(b"BEGIN CERTIFICATE") < data.index(b"BEGIN EC PRIVATE KEY")
    assert OWN_FILE.startswith(f"{KUBELET_PKI_DIR}/kubelet-client-")
    assert done.files[OWN_FILE].mode == 0o600
    assert pem.certificates(data)[0].subject.rfc4514_string() == "CN=system:node:cp-1,O=system:nodes"


def test_a_second_run_changes_nothing(done: FakeHost) -> None:
    assert check(done, signed(AT + 360 * DAY)) == Ok()


@pytest.mark.parametrize("target", [ROTATED, ROTATED.removeprefix(f"{KUBELET_PKI_DIR}/")])
def test_a_certificate_that_the_kubelet_rotated_is_accepted(done: FakeHost, target: str) -> None:
    """The kubelet chooses the file name and the lifetime, and its symlink may be relative."""
    done.write(ROTATED, together(leaf(PROFILE, CA, AT + 250 * DAY)), 0o600)
    done.symlink(CURRENT_LINK, target)
    assert check(done, signed(AT + 500 * DAY)) == Ok()


def test_an_expired_certificate_is_replaced(done: FakeHost) -> None:
    drift = converges(signed(AT + 366 * DAY), done, vals(CA))
    assert drift.summary == "kubelet-client-current.pem expired on 2027-06-01"


def test_another_nodes_certificate_is_replaced(done: FakeHost) -> None:
    done.write(OWN_FILE, together(leaf(profiles.kubelet_profile("cp-2"), CA)), 0o600)
    assert "'system:node:cp-2' instead of 'system:node:cp-1'" in converges(signed(), done, vals(CA)).summary


def test_another_clusters_certificate_is_replaced(done: FakeHost) -> None:
    drift = converges(signed(), done, vals(authority()))
    assert drift.summary == "kubelet-client-current.pem is not signed by the CA kubernetes"


def started(host: FakeHost) -> None:
    host.write("/etc/systemd/system/kubelet.service", b"[Service]\nExecStart=/usr/local/bin/kubelet\n")
    host.start("kubelet.service")


def test_a_running_kubelet_is_stopped_before_its_certificate_is_replaced(done: FakeHost) -> None:
    started(done)
    assert check(done, signed()) == Ok() and done.unit("kubelet.service").active == "active"
    before, other = len(done.changes), vals(authority())
    signed().apply(Target(done, NoApi()), other)
    order = [(change.op, change.subject) for change in done.changes[before:]]
    assert order[:2] == [("stop", "kubelet.service"), ("write", OWN_FILE)]
    assert done.unit("kubelet.service").active == "inactive"
    done.start("kubelet.service")
    converges(signed(), done, vals(authority()))


def test_the_kubelet_is_stopped_for_an_edited_kubeconfig_but_not_for_a_changed_mode(
    done: FakeHost,
) -> None:
    step = next(
        step for step in kubeconfigs.init_steps(SPEC, NODE, "x:8443") if step.id == "kubeconfig/kubelet"
    )
    step.apply(Target(done, NoApi()), vals(CA))
    started(done)
    done.chmod(kubeconfig.PATH, 0o644)
    converges(step, done, vals(CA))
    assert done.unit("kubelet.service").active == "active"
    edited = (done.read(kubeconfig.PATH) or b"").replace(b"10.0.0.11", b"10.0.0.99")
    done.write(kubeconfig.PATH, edited, 0o600)
    converges(step, done, vals(CA))
    assert done.unit("kubelet.service").active == "inactive"


def test_a_dangling_symlink_is_repaired(done: FakeHost) -> None:
    done.symlink(CURRENT_LINK, f"{KUBELET_PKI_DIR}/gone.pem")
    before = done.read(OWN_FILE)
    assert (
        converges(signed(), done, vals(CA)).summary
        == "kubelet-client-current.pem is a link to a file that does not exist"
    )
    assert done.read(OWN_FILE) == before


def test_a_plain_file_becomes_a_link_to_the_same_certificate(done: FakeHost) -> None:
    held = together(leaf(PROFILE, CA))
    done.write(CURRENT_LINK, held, 0o600)
    assert "the kubelet needs a symlink" in converges(signed(), done, vals(CA)).summary
    assert (done.symlinks[CURRENT_LINK], done.read(OWN_FILE)) == (OWN_FILE, held)


@pytest.mark.parametrize("path", [OWN_FILE, ROTATED])
def test_the_mode_of_an_exposed_key_is_corrected(done: FakeHost, path: str) -> None:
    done.write(path, done.read(OWN_FILE) or b"", 0o644)
    done.symlink(CURRENT_LINK, path)
    assert "has mode 0644" in converges(signed(), done, vals(CA)).summary
    assert (done.symlinks[CURRENT_LINK], done.files[path].mode) == (path, 0o600)


@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("write", [1, 2])
def test_a_kill_between_the_file_and_the_symlink_does_not_create_a_second_key(
    write: int, after: bool
) -> None:
    host = FakeHost("cp-1")
    host.fail_at(write, CommandFailed("killed"), after=after)
    with pytest.raises(CommandFailed):
        signed().apply(Target(host, NoApi()), vals(CA))
    host.faults.clear()
    before = host.read(OWN_FILE)
    signed().apply(Target(host, NoApi()), vals(CA))
    assert check(host, signed()) == Ok()
    assert before in (None, host.read(OWN_FILE))


def test_the_check_is_deferred_until_the_ca_is_known(done: FakeHost) -> None:
    assert check(done, signed(), Values()) == Later("the cluster CA")
    assert isinstance(check(FakeHost("cp-1"), signed(), Values()), Drift)
