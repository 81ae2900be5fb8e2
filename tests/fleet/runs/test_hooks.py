"""Hooks, tested without Ansible: their order in a plan, their markers, and Ansible event translation."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import errors
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import plan as engine_plan
from kubeboot.engine.events import Event, StepFinished, StepStarted
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import CLUSTER, Drift, Ok, Target, View
from kubeboot.engine.values import Values
from kubeboot.fleet.access.connected import ConnectedMachine
from kubeboot.fleet.options import FleetOptions, FleetResult
from kubeboot.fleet.runs import hooks
from kubeboot.fleet.runs.hooks import AnsibleEvents, AnsibleLogin, PlaybookRun
from kubeboot.host.model import Facts
from kubeboot.inventory import ansible, ansible_programs
from kubeboot.inventory.model import Access, Inventory, Machine
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.remove import down
from kubeboot.steps import files
from kubeboot.steps.playbooks import CONFIG_MAP, ClusterHook, MachineHook, hook_mark
from tests.fakes.api import FakeApi
from tests.fakes.host import FakeHost
from tests.fakes.step_contract import converges

MACHINE = Machine("cp-1", frozenset({"control_plane"}), address="10.0.0.1")
ALL = Inventory("hosts.ini", (MACHINE, Machine("w-1", frozenset({"worker"}))))
WHO = ConnectedMachine(MACHINE, FakeHost("cp-1"), Facts("cp-1"))  # type: ignore[arg-type]
PLACES = ("before_host", "before_init", "after_init", "after_host")


def found(tmp_path: Path, *places: str) -> hooks.Hooks:
    for place in places:
        (tmp_path / f"{place}.yml").write_text(f"# {place}\n")
    said = {place: str(tmp_path / f"{place}.yml") for place in places}
    spec = ClusterSpec.model_validate({"hooks": said}, by_alias=True, by_name=False)
    return hooks.load(spec, ALL, lambda event: None)


def plan() -> Plan:
    directory = files.EnsureDir(id="a/dir", title="d", on="cp-1", path="/opt/x")
    once = files.EnsureDir(id="b/once", title="o", on=CLUSTER, path="/opt/y")
    return Plan("join", "x", (directory, once), {"cp-1": "control_plane"})


def test_hooks_run_in_order_before_and_after_all_other_steps(tmp_path: Path) -> None:
    made = found(tmp_path, *PLACES).add_to(plan(), WHO, "cp-1", PLACES[:2], PLACES[2:])
    order = [step for _, step in engine_plan.topological_order(engine_plan.predecessors(made))]
    assert order[:2] == ["hook/before_host", "hook/before_init"]
    assert order[-2:] == ["hook/after_init", "hook/after_host"]
    assert [s.on for s in made.steps if s.id.startswith("hook/")] == ["cp-1", "cp-1", CLUSTER, "cp-1"]


def test_a_plan_with_skipped_hooks_can_still_be_ordered(tmp_path: Path) -> None:
    made = found(tmp_path, "before_host").add_to(plan(), WHO, "cp-1", ("before_host",))
    assert len(engine_plan.topological_order(engine_plan.predecessors(made.without({"hook"})))) == 2


def test_an_empty_plan_gets_no_hooks(tmp_path: Path) -> None:
    empty = Plan("reset", "x", (), {"cp-1": "worker"})
    assert found(tmp_path, "before_host").add_to(empty, WHO, "cp-1", ("before_host",)) == empty


def step(digest: str, ran: list[str]) -> MachineHook:
    def play() -> None:
        ran.append(digest)

    return MachineHook(
        id="hook/x", title="x", on="h", playbook="b.yml", hook="before_host", digest=digest, run_playbook=play
    )


def test_a_hook_runs_once_for_each_version_of_its_playbook() -> None:
    host, ran = FakeHost("h"), []
    assert converges(step("one", ran), host) == Drift("run b.yml (before_host)")
    do = Target(host, NoApi())
    step("one", ran).apply(do, Values())
    assert step("one", ran).check(View(host, NoApi()), Values()) == Ok()
    again = step("two", ran).check(View(host, NoApi()), Values())
    assert isinstance(again, Drift) and again.change == "change"


def test_a_failed_playbook_is_not_marked_as_done() -> None:
    def play() -> None:
        raise errors.KubebootError("it broke")

    host = FakeHost("h")
    broken = MachineHook(
        id="hook/x", title="x", on="h", playbook="b.yml", hook="before_host", digest="1", run_playbook=play
    )
    with pytest.raises(errors.KubebootError, match="it broke"):
        broken.apply(Target(host, NoApi()), Values())
    assert isinstance(broken.check(View(host, NoApi()), Values()), Drift)


def test_a_cluster_hook_is_marked_as_done_in_a_configmap() -> None:
    ran: list[str] = []
    api, host = FakeApi(), FakeHost("h")
    hook = ClusterHook(
        id="hook/after_init", title="x", on=CLUSTER, playbook="b.yml", hook="after_init",
        obj=hook_mark("after_init", "1"), run_playbook=lambda: ran.append("x"),
    )  # fmt: skip
    assert isinstance(hook.check(View(host, api), Values()), Drift)
    hook.apply(Target(host, api), Values())
    assert hook.check(View(host, api), Values()) == Ok() and ran == ["x"]
    kept = api.get("v1", "ConfigMap", CONFIG_MAP, "kube-system")
    assert kept is not None and kept["data"] == {"after_init": "1"}


def test_without_ansible_core_hooks_are_refused_when_they_are_loaded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ansible_programs, "search_path", lambda: "/nowhere")
    with pytest.raises(errors.ConfigInvalid) as raised:
        found(tmp_path, "before_host")
    assert raised.value.reason == "KB_ANSIBLE" and "kubeboot[ansible]" in str(raised.value.hint)
    assert found(tmp_path).playbooks == {}


def test_a_missing_playbook_is_refused() -> None:
    spec = ClusterSpec.model_validate({"hooks": {"before_host": "nowhere.yml"}})
    with pytest.raises(errors.ConfigInvalid, match=r"hooks\.before_host: no such playbook: nowhere\.yml"):
        hooks.load(spec, ALL, lambda event: None)


def test_down_requires_only_the_playbook_that_it_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    def nobody(machine: Machine) -> Any:
        host = FakeHost(machine.name)
        monkeypatch.setattr(host, "facts", lambda: (_ for _ in ()).throw(errors.Unreachable("no answer")))
        return host

    def run_down(place: str) -> FleetResult:
        spec = ClusterSpec.model_validate({"hooks": {place: "nowhere.yml"}}, by_alias=True)
        return down.down(FleetOptions(spec, ALL), lambda event: None, nobody)

    with pytest.raises(errors.ConfigInvalid, match="before_reset"):
        run_down("before_reset")
    monkeypatch.setattr(ansible_programs, "search_path", lambda: "/nowhere")
    assert [host.state for host in run_down("before_host").hosts] == ["unreachable", "unreachable"]


def told(*events: dict[str, Any]) -> tuple[list[Event], AnsibleEvents]:
    seen: list[Event] = []
    teller = AnsibleEvents(
        PlaybookRun(ALL, WHO, Path("/x/harden.yml"), "cp-1", "hook/before_host"), seen.append
    )
    for event in events:
        teller.handle(event)
    return seen, teller


def result(kind: str, **more: Any) -> dict[str, Any]:
    return {"event": f"runner_on_{kind}", "event_data": {"task": "Turn it on", "duration": 1.5, **more}}


def test_an_ansible_task_is_reported_as_a_step_that_starts_and_finishes() -> None:
    started = {"event": "playbook_on_task_start", "event_data": {"task": "Turn it on"}}
    seen, _ = told(started, result("ok", res={"changed": True, "msg": "on now"}))
    title = "harden.yml: Turn it on"
    assert seen == [
        StepStarted("hook/before_host", "cp-1", title),
        StepFinished("hook/before_host/Turn it on", "cp-1", title, "changed", 1.5, 0.0, "on now"),
    ]


@pytest.mark.parametrize(
    ("kind", "more", "state"),
    [
        ("ok", {"res": {"changed": False}}, "ok"),
        ("skipped", {}, "skipped"),
        ("failed", {"res": {"msg": "no"}}, "failed"),
        ("failed", {"res": {"msg": "no"}, "ignore_errors": True}, "ok"),
        ("unreachable", {"res": {"msg": "no route"}}, "failed"),
    ],
)
def test_a_task_result_is_translated_to_a_step_state(kind: str, more: dict[str, Any], state: str) -> None:
    (seen,), _ = told(result(kind, **more))
    assert isinstance(seen, StepFinished) and seen.state == state


def test_the_error_names_the_failed_task_and_its_last_line_of_stderr() -> None:
    _, teller = told(result("failed", res={"msg": "", "stderr": "first\nlast\n"}))
    error = teller.failure("failed")
    assert error.message == "harden.yml: task `Turn it on`: last" and error.reason == "KB_HOOK"
    assert error.host == "cp-1"


def test_an_unreadable_playbook_fails_with_the_last_output_of_ansible() -> None:
    _, teller = told({"event": "verbose", "stdout": "ERROR! the playbook is empty\n"})
    assert "the playbook is empty" in teller.failure("failed").message
    assert "timed out" in told()[1].failure("timeout").message


def test_the_machines_of_a_cluster_file_are_written_as_an_ansible_inventory(tmp_path: Path) -> None:
    machines = (*ALL.machines, Machine("here", frozenset({"worker"}), Access(local=True)))
    given = Inventory("cluster.yaml", machines, {"worker": ("w-1", "here")})
    gone = Machine("old", frozenset({"load_balancer"}))
    path = ansible.write_inventory(given, tmp_path, lambda machine: f"Host {machine.name}\n", [gone])
    data = json.loads(path.read_text())["all"]
    assert data["hosts"]["here"] == {"ansible_connection": "local"}
    assert data["hosts"]["cp-1"] == {
        "ansible_host": "cp-1", "ip": "10.0.0.1", "ansible_ssh_common_args": f"-F {tmp_path}/cp-1.ssh"
    }  # fmt: skip
    assert (tmp_path / "w-1.ssh").read_text() == "Host w-1\n"
    groups = {name: list(group["hosts"]) for name, group in data["children"].items()}
    assert groups == {"worker": ["w-1", "here"], "kube_control_plane": ["cp-1"], "kube_node": ["w-1", "here"],
                      "lb": ["old"]}  # fmt: skip


@pytest.mark.needs("ssh")
def test_an_ansible_inventory_gets_the_ssh_configuration_of_kubeboot(tmp_path: Path) -> None:
    """The configuration is an extra variable, which overrides any SSH arguments in the inventory."""
    options = (("ProxyJump", "ops@192.0.2.1"), ("ServerAliveInterval", "5"))
    machine = Machine("w-1", frozenset({"worker"}), Access("10.0.0.1", options=options))
    given = Inventory("hosts.ini", (machine,), ansible_path="/site/hosts.ini")
    who = ConnectedMachine(machine, FakeHost("w-1"), Facts("w-1"))  # type: ignore[arg-type]
    folder = tmp_path / "with blanks"
    folder.mkdir()
    source, arguments = hooks.ansible_inventory(PlaybookRun(given, who, Path("/x.yml"), "w-1", "x"), folder)
    assert (source, arguments) == ("/site/hosts.ini", ("--extra-vars", f"@{folder}/variables.json"))
    variables = json.loads((folder / "variables.json").read_text())
    assert variables == {"ansible_ssh_extra_args": f"-F '{folder}/ssh_config'"}
    asked = subprocess.run(
        ("ssh", "-G", "-F", folder / "ssh_config", "10.0.0.1"), check=True, capture_output=True, text=True
    )
    said = dict(line.split(" ", 1) for line in asked.stdout.splitlines() if " " in line)
    assert "192.0.2.1" in said["proxyjump"] and said["serveraliveinterval"] == "5"
    assert f"{folder}/known_hosts" in said["globalknownhostsfile"]


def test_passwords_are_passed_only_as_answers_to_prompts() -> None:
    way = AnsibleLogin(root=False, sudo_password="hunter2", passphrase="hunter3")
    assert way.arguments == ("--become", "--ask-become-pass") and "hunter" not in repr(way)
    assert sorted(way.passwords.values()) == ["hunter2", "hunter3"]
    assert (AnsibleLogin().arguments, AnsibleLogin().passwords) == ((), {})
