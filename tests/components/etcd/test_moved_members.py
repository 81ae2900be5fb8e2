"""etcd after most members have changed address: address translation, and the steps on each machine."""

from __future__ import annotations

import functools
import itertools
import threading

import pytest

from kubeboot.base.paths import PKI_DIR
from kubeboot.components.control_plane import static_pod
from kubeboot.components.etcd import local_member, moved_members, stacked_etcd
from kubeboot.components.etcd.moved_members import INTERIM_PORT, TABLE, Translation
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import journal
from kubeboot.engine.events import Event
from kubeboot.engine.failpoints import NO_FAILPOINTS, FailpointCallback, FailpointHook
from kubeboot.engine.plan import Plan
from kubeboot.engine.scheduler import HostContext, run
from kubeboot.engine.step import Target
from kubeboot.host.model import Process
from kubeboot.kube.clients.api import NoApi
from kubeboot.kube.etcd.etcd_api import Member
from kubeboot.operations.up import moved_member_plans as plans
from kubeboot.pki import inspect, pem
from kubeboot.steps.restarts import KUBELET_UNIT
from tests.fakes import pki_steps
from tests.fakes.deaths import Killed, Killer, Recorder
from tests.fakes.entries import File
from tests.fakes.etcd import FakeEtcd, member
from tests.fakes.host import FakeHost

pytestmark = pytest.mark.sim

FORMER = {str(number): f"192.0.2.1{number}" for number in (1, 2, 3)}
ELSEWHERE = {str(number): f"198.51.100.1{number}" for number in (1, 2, 3)}
OLD, NEW = FORMER["1"], ELSEWHERE["1"]


def found_by(
    members: tuple[Member, ...], places: dict[str, str], rules: tuple[Translation, ...]
) -> list[str]:
    """Return the address that each member's peer URL reaches after translation by the rules."""
    targets = {(rule.host, rule.port): rule.address for rule in rules}
    urls = (member.peer_urls[0].removeprefix("https://").rsplit(":", 1) for member in members)
    return [targets.get((host, int(port)), host) for host, port in urls]


@pytest.mark.parametrize(
    "places",
    [
        ELSEWHERE,
        *(dict(zip(FORMER, order, strict=True)) for order in itertools.permutations(FORMER.values())),
        {"1": FORMER["2"], "2": FORMER["3"], "3": "198.51.100.13"},
        {"1": FORMER["2"], "2": "198.51.100.12", "3": FORMER["3"]},
    ],
    ids=str,
)
def test_every_member_stays_reachable_until_all_peer_urls_are_updated(
    places: dict[str, str],
) -> None:
    etcd = FakeEtcd(member(1), member(2), member(3))
    rules = moved_members.find_translations(etcd.members(), places)
    rounds = 0
    while urls := moved_members.next_urls(etcd.members(), places):
        for id, url in urls.items():
            assert found_by(etcd.members(), places, rules) == list(places.values())
            with etcd.exclusively():
                etcd.set_peer_url(next(m for m in etcd.members() if m.id == id), url)
            assert len({m.peer_urls for m in etcd.members()}) == 3  # etcd refuses duplicate peer URLs
        assert found_by(etcd.members(), places, rules) == list(places.values())
        rules = moved_members.find_translations(etcd.members(), places)
        rounds += 1
    assert [m.peer_urls for m in etcd.members()] == [(f"https://{at}:2380",) for at in places.values()]
    assert rounds <= 2


def test_the_peer_url_of_a_powered_off_member_is_not_taken_over() -> None:
    etcd, places = FakeEtcd(member(1), member(2), member(3)), {"1": "198.51.100.11", "2": FORMER["3"]}
    while urls := moved_members.next_urls(etcd.members(), places):
        for id, url in urls.items():
            with etcd.exclusively():
                etcd.set_peer_url(next(m for m in etcd.members() if m.id == id), url)
    assert [m.peer_urls[0] for m in etcd.members()] == [
        "https://198.51.100.11:2380",
        f"https://{FORMER['3']}:{INTERIM_PORT}",
        f"https://{FORMER['3']}:2380",
    ]


# The steps on one machine.

NODE = NodeSettings("cp-1", OLD, "control_plane")


@functools.cache
def certificates() -> dict[str, File]:
    """Return certificates shared by all test machines, because the manifest contains their CA's digest."""
    host = FakeHost("cp-1")
    pki_steps.run(host, pki_steps.steps(node=NODE))
    return {path: file for path, file in host.files.items() if path.startswith(PKI_DIR)}


class Machine(FakeHost):
    """cp-1 after its move, whose etcd cannot listen at its former address."""

    def __init__(self) -> None:
        super().__init__("cp-1")
        self.files |= certificates()
        pod = stacked_etcd.pod(ClusterSpec(), NODE, "registry.k8s.io/etcd:1")
        step = stacked_etcd.EnsureEtcd(id="a/b", title="", on="cp-1", pod=pod, data_dir="/var/lib/etcd")
        self.write(pod.path, step._manifest(self, None), 0o600)
        self.write(f"/etc/systemd/system/{KUBELET_UNIT}", b"[Service]\nExecStart=kubelet\n")
        self.start(KUBELET_UNIT)
        self.process_table[7] = Process(7, "etcd", f"/kubepods/pod{'0' * 32}/1", ("etcd",))
        self.on_start[moved_members.UNIT] = lambda host: host.nft.append(("ip", TABLE))


def start(host: FakeHost, plan: Plan, watch: FailpointHook = NO_FAILPOINTS) -> None:
    book = journal.Journal(host)
    book.begin("up")
    steps = Plan(plan.command, plan.title, plan.steps, plan.roles).without({"moved/quorum"})
    outcome = run(steps, {"cp-1": HostContext(Target(host, NoApi()), book)}, quiet, failpoints=watch)
    outcome.raise_for_failure()


def quiet(event: Event) -> None:
    """Discard the event."""


def plan_start(host: FakeHost) -> Plan:
    own = local_member.find_member(host)
    assert own is not None
    rules = moved_members.find_translations((member(1), member(2), member(3)), ELSEWHERE)
    return plans.plan_start("cp-1", own, NEW, rules)


def test_a_member_starts_at_the_current_address_with_certificates_for_both() -> None:
    host = Machine()
    start(host, plan_start(host))
    own = local_member.find_member(host)
    assert own and (own.address, own.client_url) == (NEW, f"https://{NEW}:2379")
    assert host.unit(KUBELET_UNIT).active == "active" and 7 not in host.process_table
    for name in ("server", "peer"):
        certificate = pem.certificates(host.read(f"{PKI_DIR}/etcd/{name}.crt") or b"")[0]
        assert {OLD, NEW, "localhost", "cp-1"} <= inspect.alternative_names(certificate)
    rules = (host.read(moved_members.RULES) or b"").decode()
    assert f"ip daddr {FORMER['2']} tcp dport 2380 dnat to {ELSEWHERE['2']}:2380" in rules
    assert f"snat to {NEW}" in rules


def test_the_manifest_is_the_one_that_a_later_run_writes() -> None:
    """Otherwise etcd would restart a second time."""
    host = Machine()
    start(host, plan_start(host))
    authority = host.sha256(f"{PKI_DIR}/etcd/ca.crt")
    manifest = (host.read(local_member.manifest_path("etcd")) or b"").decode()
    assert OLD not in manifest and static_pod.is_as_written(manifest, [authority])


def test_a_rerun_reaches_the_same_state_after_a_kill_at_any_change() -> None:
    clean, recorder = Machine(), Recorder()
    start(clean, plan_start(clean), FailpointCallback(recorder))
    assert len(recorder.places) > 20
    for place in recorder.places:
        host = Machine()
        with pytest.raises(Killed):
            start(host, plan_start(host), FailpointCallback(Killer(place, threading.Event())))
        start(host, plan_start(host))
        assert essence(host) == essence(clean), place


def essence(host: FakeHost) -> tuple[object, ...]:
    """Return the machine's state without the certificates, whose serial numbers are random."""
    files = {
        path: file for path, file in host.files.items() if "/pki/" not in path and "kubeboot/" not in path
    }
    return files, host.unit(KUBELET_UNIT).active, host.unit(moved_members.UNIT).active, host.nft


def test_the_address_translation_is_removed_completely() -> None:
    host = Machine()
    before = set(host.files)
    start(host, plan_start(host))
    start(host, plans.plan_end("cp-1"))
    assert {path for path in host.files if "/var/lib/kubeboot" not in path} == before
    assert not host.nft and host.unit(moved_members.UNIT).active != "active"


def test_without_a_default_route_former_addresses_get_their_own_routes() -> None:
    host = Machine()
    rules = moved_members.find_translations((member(1), member(2), member(3)), ELSEWHERE)
    start(host, plans.plan_translation("cp-1", NEW, rules, "eth1"))
    unit = (host.read(moved_members.UNIT_FILE) or b"").decode()
    assert f"ip route replace {FORMER['3']} dev eth1 src {NEW}" in unit


def test_changed_rules_are_loaded_immediately() -> None:
    host = Machine()
    start(host, plan_start(host))
    started = host.unit(moved_members.UNIT).pid
    start(host, plans.plan_translation("cp-1", NEW, moved_members.find_translations((), ELSEWHERE)))
    assert host.unit(moved_members.UNIT).pid != started
