"""The text of commands on many machines: it does not grow with them, and hides no exception."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

import pytest

from kubeboot.base import printable
from kubeboot.cli.console import Terminal
from kubeboot.cli.output import long_lists, plain, results
from kubeboot.engine.events import (
    Event,
    HostFinished,
    HostStage,
    Notice,
    RunFinished,
    RunStarted,
    StepFinished,
    StepWaiting,
    Transfer,
)
from kubeboot.preflight.model import Finding
from tests.fakes.datacentre.clusters import NEW, OLD, Cluster, with_hostnames
from tests.fakes.datacentre.copies import built_once
from tests.fakes.datacentre.large import LargeCentre
from tests.variants import long

SIZES = (21, 64, 1000)
SCHEMES = ("w-{}", "ip-10-0-{}-7.eu-west-1.compute.internal", "Node{}", "{}")
FLEET = " ".join(("cp-1", *(f"w-{n}" for n in range(1, 23))))


def names_of(size: int, scheme: str = "w-{}") -> list[str]:
    """Without a place for the number, it is written with letters."""
    letters = str.maketrans("0123456789", "klmnopqrst")
    return [scheme.format(n) if scheme != "{}" else f"x{n}".translate(letters) for n in range(size)]


def printed(events: Sequence[Event], *, verbose: bool = False) -> list[str]:
    formatter = plain.LineFormatter(Terminal(), verbose, lambda: 0.0)
    return [*(line for event in events for line in formatter.format_event(event)), *formatter.format_held()]


def stopped_run(names: Sequence[str], odd: str) -> Iterator[Event]:
    yield RunStarted("up", "prod", 0, tuple(names), fleet=True)
    for number, name in enumerate(names):
        yield from (HostStage(name, stage) for stage in ("connecting", "checking"))
        yield Transfer(name, "kubelet", "site", 1, 100, 9)
        yield Notice("warning", f"{name} has only {1000 + number} MiB of memory", name)
        if name == odd:
            yield HostFinished(name, "failed", message="the disk is full", hint="free some space")
        elif number % 3 == 0:
            yield StepFinished("node/ready", name, "Wait", "failed", 1.0, 1.0)
            yield HostFinished(name, "unreachable", message=f"{name} (10.0.{number % 256}.1) does not answer")
        elif number % 3 == 1:
            yield HostFinished(name, "skipped", message="an earlier one failed", hint="run it again")
        else:
            yield HostFinished(name, "changed", changed=number, seconds=number)


@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.parametrize("size", SIZES)
def test_a_run_has_few_short_lines_and_details_the_exception(size: int, scheme: str) -> None:
    names = names_of(size, scheme)
    odd = names[-2]
    events = list(stopped_run(names, odd))
    lines = printed(events)
    assert len(lines) < 30 and max(map(len, lines)) < 1000
    assert f"{odd}  failed: the disk is full" in lines and "  hint: free some space" in lines
    assert lines.count("  hint: run it again") == 1
    assert {*names} <= {line.split()[0] for line in printed(events, verbose=True)}


def test_twenty_machines_each_have_their_lines() -> None:
    lines = printed(list(stopped_run(names_of(20), "")))
    assert all(f"{name}  checking" in lines for name in names_of(20))
    assert lines.count("  hint: run it again") == 7


def test_a_long_run_reports_its_progress_and_the_oldest_wait() -> None:
    names, now = names_of(300), [0.0]
    formatter = plain.LineFormatter(Terminal(), False, lambda: now[0])
    lines = formatter.format_event(RunStarted("up", "prod", 0, tuple(names), fleet=True))
    for name in names:
        lines += formatter.format_event(HostStage(name, "rebooting"))
        formatter.format_event(StepWaiting("node/ready", name, "the Node", 60.0, "not ready"))
        now[0] += 10
    assert 20 < len(lines) < 40 and lines[2] == "w-3  rebooting (4 of 300 machines so far)"
    (wait,) = formatter.format_long_waits()
    assert "w-0  waiting" in wait


@pytest.mark.parametrize("size", SIZES)
def test_a_plan_lists_each_change_once_below_the_machines_that_have_it(size: int) -> None:
    names, lines = names_of(size), list[str]()
    reporter = plain.PlanReporter(lines.append, Terminal())
    reporter.show(RunStarted("plan", "prod", 0, tuple(names), fleet=True))
    for number, name in enumerate(names):
        changes = {"node/label": f"label {name}", "kubelet/config": f"set {9 if name == 'w-7' else 5} pods"}
        for step, summary in {**changes, f"undo/{number:03}-file": "remove /etc/file"}.items():
            reporter.show(StepFinished(step, name, "", "drift", 0.0, 0.0, summary))
        reporter.show(HostFinished(name, "drift"))
    reporter.show(RunFinished(0, size, 0, 0, 1.0))
    assert len(lines) == 9 and lines[1].endswith(f"and {size - 5} more (-v lists all), as on w-0")
    assert lines[lines.index("w-7") + 1].endswith("set 9 pods")


@pytest.mark.parametrize(
    "item", [*SCHEMES[:3], "Deployment shop/web-{}", "StatefulSet a/b{} (2 of 3, ready)", "10.0.{}.1:6443"]
)
@pytest.mark.parametrize("size", [1, 20, *SIZES])
def test_a_list_is_cut_above_twenty_items_and_its_sentence_stays(size: int, item: str) -> None:
    items = names_of(size, item)
    shown = ", ".join(items) if size <= 20 else f"{', '.join(items[:5])} and {size - 5} more (-v lists all)"
    for sentence in ("these are down: {}; add replicas", "pods on {} will restart.", "{}: it is late"):
        assert long_lists.summarize(sentence.format(", ".join(items))) == sentence.format(shown)


def test_the_arguments_of_a_command_stay_complete() -> None:
    hint = f"run `kubeboot up --limit {','.join(names_of(64))}`"
    assert long_lists.summarize(hint) == hint


@pytest.mark.parametrize("scheme", SCHEMES)
@pytest.mark.parametrize("size", [20, *SIZES])
def test_findings_that_are_alike_are_merged(size: int, scheme: str) -> None:
    names = names_of(size, scheme)
    alike = [Finding(f"Disk-{n}", f"{n} has {len(n)} MiB", f"log in to {n}", host=n) for n in names]
    whole = results.format_findings([*alike, Finding("Disk-a", "a is read-only", "repair it", host="a")], 9)
    text = long_lists.summarize(whole)
    assert (
        isinstance(text, printable.Lines) and "[ERROR Disk-a] a: a is read-only\n    fix: repair it" in text
    )
    assert text == whole if size <= 20 else len(text.splitlines()) == 6 and f"likewise: {names[1]}, " in text


@built_once
def fleet() -> Cluster:
    cluster = Cluster(with_hostnames(LargeCentre(), FLEET), FLEET)
    cluster.run("up", {"kubernetesVersion": OLD}).require_success()
    cluster.centre.run_timers()
    return cluster


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "status",
        "up",
        long(f"upgrade plan {NEW}"),
        "os reboot --dry-run",
        long("certs rotate-ca ca --dry-run"),
    ],
)
def test_only_verbose_text_and_json_name_every_machine(line: str) -> None:
    cluster = fleet()
    command = f"{line} --config {cluster.centre.config(FLEET)}"
    brief, verbose, data = (cluster.centre.run(command + flag).text for flag in ("", " -v", " -o json"))
    assert len(re.findall(r"\bw-\d+\b", brief)) < 20 and "-v lists all" in brief
    for complete in (verbose, data):
        assert {*FLEET.split()} <= {*re.findall(r"\w+-\d+", complete)} and "-v lists all" not in complete


@pytest.mark.slow
def test_status_details_the_node_that_is_down() -> None:
    cluster = fleet()
    cluster["w-17"].power_off()
    cluster.centre.wait(120)
    text = cluster.centre.run(f"status --config {cluster.centre.config(FLEET)}").text
    assert re.search(r"^w-1 and 20 more +worker +yes", text, re.MULTILINE)
    assert re.search(r"^w-17 +worker +no", text, re.MULTILINE)


@pytest.mark.slow
def test_verify_names_every_node_with_verbose() -> None:
    cluster = fleet()
    text = cluster.centre.run(f"verify -v --config {cluster.centre.config(FLEET)}").require_success().text
    assert {*FLEET.split()} <= {*re.findall(r"\w+-\d+", text)}
