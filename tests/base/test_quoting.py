"""A value stays one word of data in a real shell, and one segment of a request's path."""

from __future__ import annotations

import subprocess
from pathlib import Path
from urllib.parse import unquote, urlsplit

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kubeboot.artifacts.mirrors import Reference
from kubeboot.base import printable, quoting
from kubeboot.base.quoting import REFUSED, arg
from kubeboot.cli.advice import Advice
from kubeboot.kube.clients import kinds, pod_exec
from kubeboot.kube.clients.api import ApiError
from kubeboot.operations.doctor import cluster_checks
from tests.every import every
from tests.fakes.healthy_cluster import api_of, well
from tests.fakes.tls import reply
from tests.kube.support import always, talking

PIECES = (
    *" ;&|<>()$`'\"\\#*?[]{}~!=,:%/.-\n\t\x1b\u202eé",
    "a",
    "..",
    "touch marker",
    "; or --token ",
    "%2f",
)
TEXTS = st.lists(st.sampled_from(PIECES), max_size=6).map("".join)
MANY = st.lists(TEXTS, min_size=25, max_size=25)
"""One shell parses many values, because starting it is the slow part."""


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A directory with one file, which a pattern would match."""
    path = tmp_path_factory.mktemp("shell")
    (path / "a").touch()
    return path


def words(script: str, directory: Path) -> list[str]:
    """Return the arguments that `show` receives, and require that the script has created no file."""
    command = ("sh", "-c", f"show() {{ printf '%s\\0' \"$@\"; }}\n{script}")
    done = subprocess.run(command, cwd=directory, capture_output=True, check=False, stdin=subprocess.DEVNULL)
    assert [each.name for each in directory.iterdir()] == ["a"]
    return done.stdout.decode().split("\0")[:-1]


def is_misleading(text: str) -> bool:
    return text.startswith("-") or ".." in text or not text.isprintable() or bool(set(text) & set("`$\\"))


@settings(max_examples=8)
@given(MANY)
def test_a_shell_reads_each_printed_value_as_it_is_or_as_refused(directory: Path, values: list[str]) -> None:
    printed = printable.render(Advice(()).adapt(f"show {arg(*values)}"))
    for value, word in zip(values, words(printed, directory), strict=True):
        assert word == value or (word == REFUSED and is_misleading(value))


@settings(max_examples=6)
@given(MANY)
def test_a_value_holds_after_a_flag_and_in_a_nested_script(directory: Path, values: list[str]) -> None:
    plain = [each for each in values if not is_misleading(each)]
    script = "printf '%s\\0' first " + " ".join(f"--name={arg(each)}" for each in plain)
    expected = ["first", *(f"--name={each}" for each in plain)]
    assert words(f"sh -c {arg(script, own=True)}", directory) == expected


@every(
    "value", ("x; touch marker #", "x' ; touch marker #", 'x" ; touch marker #', "x\\; >marker", "a >marker")
)
def test_a_hint_that_is_pasted_with_its_prose_runs_nothing(directory: Path, value: str) -> None:
    for hint in ("show the Node's log: show {} # it's there", "show `show {}`", 'show "this: {}"'):
        words(hint.format(arg(value)), directory)


@every("value", ("-x", "--server=a", "..", "../a", "a/../b", "a\nb", "\x1b[2J", "a`b", "$HOME", "a\udcff"))
def test_a_misleading_value_is_refused(value: str) -> None:
    assert arg(value) == REFUSED


@every(
    "value", ("w-1", "cp-1,cp-2", "deployment/a", "a.io/b=c", "system:node:a", "[fd00::1]:6443", "/var/lib")
)
def test_an_ordinary_value_is_unchanged(value: str) -> None:
    assert arg(value) == value


def test_the_users_own_paths_and_systemds_names_keep_working(directory: Path) -> None:
    own, unit = ("../x.yaml", "it's $mine.yaml"), r"dev-disk-by\x2duuid.swap"
    assert words(f"show {arg(*own, own=True)} {arg(unit)}", directory) == [*own, unit]


@every(("name", "word"), [("x; touch marker #", "x; touch marker #"), ("--server=a", REFUSED)])
def test_doctor_reports_an_event_with_any_name(directory: Path, name: str, word: str) -> None:
    patient = well()
    api_of(patient).put({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": "x.1", "namespace": "kube-system"},
        "involvedObject": {"kind": "DaemonSet", "namespace": "kube-system", "name": name},
        "reason": "FailedCreate", "lastTimestamp": "2026-11-21T03:00:00Z", "message": "no",
    })  # fmt: skip
    (finding,) = cluster_checks.refused_pods(patient)
    assert name in finding.message
    assert words(f"show {finding.hint}", directory)[1:] == [
        "-n",
        "kube-system",
        "describe",
        "daemonset",
        word,
    ]


@settings(max_examples=40)
@given(TEXTS.filter(bool), TEXTS, TEXTS, TEXTS)
def test_no_value_selects_another_path(namespace: str, name: str, group: str, version: str) -> None:
    expected = ["", "apis", group, version, "namespaces", namespace, "jobs", name]
    try:
        url = urlsplit(kinds.Resource(f"{group}/{version}", "jobs", namespaced=True).path(namespace, name))
    except kinds.InvalidName:
        assert any(each in ("", ".", "..") or each[0] == "-" or "/" in each for each in expected[1:])
    else:
        assert (url.netloc, url.query, url.fragment) == ("", "", "")
        assert unquote(url.path).split("/") == expected and ".." not in expected


@every("value", ("", ".", "..", "-x", "a/b", "../secrets", None))
def test_a_segment_is_refused(value: object) -> None:
    with pytest.raises(quoting.MalformedName):
        quoting.segment(value)


def test_a_malformed_name_sends_no_request() -> None:
    with talking(always(reply({}))) as (api, server):
        assert api.get("v1", "Pod", "..", "here") is None
        assert api.get("v1", "Pod", "", "here") is None
        assert api.get("v1", "Pod", "x", "../..") is None
        assert api.get("batch/v1/../..", "Job", "x", "here") is None
        for request in (
            lambda: api.get("rbac.authorization.k8s.io/v1", "ClusterRole", "-x"),  # which may exist
            lambda: api.delete("v1", "Pod", "", "here"),
            lambda: api.evict("..", "here"),
            lambda: api.log_tail(pod_exec.Container("here", "../secrets/x", "c"), 1),
        ):
            with pytest.raises(ApiError, match="is not a valid name"):
                request()
        assert not server.requests


@every("name", ("r.io/../a:1", "r.io/a/..:1", "r.io/a:..", "r.io/a?b=:1", "r.io/a:1#", "r.io/a%2f:1"))
def test_an_images_name_selects_no_other_path(name: str) -> None:
    with pytest.raises(ValueError, match="not a full image name"):
        Reference.parse(name)
