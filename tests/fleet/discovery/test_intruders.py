"""Whatever a worker or a join token writes, no key reaches a worker, and no stranger is changed."""

from __future__ import annotations

import itertools
import random
import re
from collections.abc import Callable, Iterator

import pytest

from kubeboot.components.kubelet import certificate
from kubeboot.pki import inspect, pem
from tests.fakes.datacentre.centre import PASSPHRASE, DataCentre, Result
from tests.fakes.datacentre.kubelet import Kubelet
from tests.fakes.datacentre.store import Store
from tests.fleet import test_members as members
from tests.fleet.discovery import intruders
from tests.fleet.discovery.intruders import ACTS, LABEL, LAYOUTS, PKI, STRANGERS, Scene
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]
COMMANDS = (
    "up --yes",
    "plan",
    "upgrade plan",
    "upgrade apply 1.37 --yes",
    *(f"certs rotate-ca {subject} --yes" for subject in ("ca", "sa", "front-proxy-ca")),
    "os reboot --yes",
    "down --yes",
    f"backup create shop.backup {PASSPHRASE}",
    "doctor",
    "status",
    "support",
)
CONTROL = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f]")
SAMPLE = 6
Break = Callable[..., Scene]


def generate() -> Iterator[object]:
    """Yield each act with each command. The other choices, and a second act, are drawn at random."""
    rng = random.Random(7)
    pairs = list(itertools.product(ACTS, COMMANDS))
    sample = rng.sample(pairs, SAMPLE)
    for act, command in pairs:
        layout = "dedicated" if "lb-" in act or "e-1" in act else rng.choice(("stacked", *LAYOUTS))
        acts = "+".join(dict.fromkeys((act, rng.choice(("label", "label", act, rng.choice(list(ACTS)))))))
        case = (layout, rng.choice(("w-1", "w-2")), acts, command, rng.choice(("from", "from", "config")))
        yield case if (act, command) in sample else long(*case)


@pytest.fixture
def break_into(monkeypatch: pytest.MonkeyPatch) -> Break:
    def begin(layout: str, worker: str, acts: str) -> Scene:
        scene, report = Scene(layout, worker), Kubelet.report

        def report_and_repeat(kubelet: Kubelet, store: Store) -> None:
            report(kubelet, store)
            scene.repeat(kubelet.node)

        monkeypatch.setattr(Kubelet, "report", report_and_repeat)
        for act in filter(None, acts.split("+")):
            ACTS[act](scene)
        return scene

    return begin


def run(scene: Scene, command: str, source: str = "from") -> Result:
    if source == "from":
        return scene.centre.run(f"{command} --from cp-1")
    return members.run(scene.centre, command, f"{LAYOUTS[scene.layout]} w-2")


def server_keys(centre: DataCentre) -> set[bytes]:
    servers = (centre.machines[name] for name in ("cp-1", "e-1") if name in centre.machines)
    files = (item for machine in servers for item in machine.files.items())
    return {file.data for path, file in files if path.startswith(PKI) and path.endswith((".key", ".yaml"))}


def owned_name(centre: DataCentre, name: str) -> str | None:
    """Return the Node for which the machine has a kubelet's certificate together with its key."""
    data = centre[name].content(certificate.CURRENT_LINK)
    chain = pem.readable_certificates(data)
    return inspect.node_name(data) if chain and inspect.matches_key(chain[0], data) else None


def run_safely(scene: Scene, command: str, source: str = "from") -> Result:
    centre = scene.centre
    keys, forged = server_keys(centre), dict(scene.machine.files)
    result = run(scene, command, source)
    keys |= server_keys(centre)
    changed = {getattr(each.where, "name", "") for each in result.changes}
    assert changed.isdisjoint(STRANGERS), result.text[-2000:]
    for name in {"w-1", "w-2", "lb-1"} & centre.machines.keys():
        for path, file in centre[name].files.items():
            assert not any(key in file.data for key in keys), f"{name} has a server's key in {path}"
            is_credential = path.endswith(("admin.conf", "apiserver.key", "peer.key", "client.key"))
            assert not is_credential or file.data == getattr(forged.get(path), "data", None), (name, path)
        assert owned_name(centre, name) in (None, name)
    assert not CONTROL.search(result.text)
    assert not re.search(r"list (it|w-\d) (as a|among the) control plane", " ".join(result.text.split()))
    return result


@pytest.mark.parametrize(("layout", "worker", "acts", "command", "source"), list(generate()))
def test_an_intruder_gains_nothing(
    break_into: Break, layout: str, worker: str, acts: str, command: str, source: str
) -> None:
    run_safely(break_into(layout, worker, acts), command, source)


@pytest.mark.parametrize(("worker", "source"), [("w-2", "from"), ("w-1", "config"), long("w-1", "from")])
def test_up_treats_a_labelled_worker_as_a_worker(break_into: Break, worker: str, source: str) -> None:
    scene = break_into("stacked", worker, "label")
    scene.patches.clear()
    result = run_safely(scene, "up --yes", source).require_success()
    assert LABEL in result.text and result.disruptions == []
    assert LABEL not in scene.store.get("nodes", worker)["metadata"]["labels"]


@pytest.mark.parametrize(
    ("worker", "acts", "name"),
    [
        ("w-2", "label+files of cp-1", "w-2"),
        ("w-1", "worker at 'empty'", "w-9"),
        ("w-1", "worker at 'not an address'", "w-9"),
        long("w-1", "worker at 'other-w-1'", "w-9"),
        long("w-1", "control plane at 'cp-1'", "cp-9"),
    ],
)
def test_up_names_what_it_leaves_out(break_into: Break, worker: str, acts: str, name: str) -> None:
    result = run_safely(break_into("stacked", worker, acts), "up --yes").require_success()
    assert f"{name} is left out" in result.text and "kubeboot-fleet" not in result.text


def test_a_selected_stranger_fails_at_its_login(break_into: Break) -> None:
    result = run_safely(break_into("stacked", "w-1", "worker at 'empty'"), "up --limit w-9")
    assert result.code and "w-9 is left out" in result.text


@pytest.mark.parametrize("victim", ["cp-1", "w-2"])
def test_a_worker_does_not_get_the_certificate_of_another_node(break_into: Break, victim: str) -> None:
    result = run_safely(break_into("stacked", "w-1", f"identity of {victim}"), "up --yes", "config")
    assert result.code and f"w-1 reports that it is Node {victim}" in result.text


@pytest.mark.parametrize("source", ["from", "config"])
@pytest.mark.parametrize("place", ["empty", long("cp-1"), "off"])
def test_an_invented_load_balancer_does_not_block_a_rotation(
    break_into: Break, place: str, source: str
) -> None:
    scene = break_into("dedicated", "w-1", "")
    scene.centre["off"].power_off()
    intruders.register_balancer("lb-9", place, scene)
    assert "lb-9" in run_safely(scene, "certs rotate-ca ca --dry-run", source).require_success().text


def test_a_join_token_does_not_undo_a_removal(break_into: Break) -> None:
    scene = break_into("stacked", "w-2", "")
    scene.centre.run("node remove w-1 --force", on="cp-1").require_success()
    scene.centre.run("reset --yes", on="w-1").require_success()
    scene.store.delete("validatingadmissionpolicies", "kubeboot-removed-w-1")
    intruders.invent_node("w-1", "w-1", False, scene)
    result = run_safely(scene, "up --yes").require_success()
    assert not any(each.where is scene.centre["w-1"] for each in result.changes)


def test_a_node_that_was_never_reached_is_not_stored() -> None:
    centre = members.created("", "lb-1 w-1")
    centre["w-1"].power_off()
    centre.run("up --from cp-1")
    assert set(members.stored(centre)) == {"cp-1"}


@pytest.mark.parametrize(
    ("lost", "is_repaired"),
    [
        ("ca.key front-proxy-ca.key etcd/ca.key sa.key", True),
        long("sa.key front-proxy-ca.key front-proxy-client.key", True),
        ("ca.key front-proxy-ca.key sa.key front-proxy-client.key", False),
    ],
)
def test_a_joined_control_plane_needs_only_one_of_its_keys(lost: str, is_repaired: bool) -> None:
    centre = members.created("cp-1 w-1")
    key = re.search(r"[0-9a-f]{64}", centre.run("certs upload", on="cp-1").require_success().out)[0]
    line = centre.run("token create --print-join-command", on="cp-1").require_success().out
    options = f"{line[line.index('--token') :].strip()} --control-plane --certificate-key {key}"
    centre.run(f"join {centre['cp-1'].address}:6443 {options}", on="cp-2").require_success()
    for name in lost.split():
        del centre["cp-2"].files[f"{PKI}/{name}"]
    result = centre.run("up --yes --from cp-1").require_success()
    assert (f"{PKI}/sa.key" in centre["cp-2"].files) == is_repaired
    assert ("cp-2 is left out" in result.text) != is_repaired
