"""The pages show the transcript of `vagrant/record` unedited, and kubeboot still prints its messages."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
from lablib import recording_pages, recording_run, recording_transcript
from lablib.recording_transcript import Entry

from kubeboot.cli.output import brief
from tests.fakes.datacentre.centre import DataCentre
from tests.manual import outputs, pages

BLOCK = "1. Run it.\n\n    <!-- vagrant/record: init -->\n\n    ```text\n{}    ```\n"
INIT = Entry(
    "cp-1",
    "sudo kubeboot init",
    ["warning: cp-1: Resolver: a", "✓ etcd", "done in 1.0s", "", "the cluster is ready", "", "b"],
)
_LAB_WARNING = re.compile(r"warning: (.*: )?(CgroupV1|Resolver): ")
_PROGRESS = re.compile(rf"[….] waiting |[✓*] ({'|'.join(phase.title for phase in brief.PHASES)})  ")
"""Timing decides which waits and phases get a line. A phase with an outdated title does not match."""


@pytest.mark.parametrize("path", recording_pages.PAGES, ids=lambda path: path.name)
def test_a_page_shows_the_transcript(path: Path) -> None:
    page = path.read_text()
    assert len(recording_pages.BLOCK.findall(page)) == page.count("<!-- vagrant/record") > 0
    assert page == recording_pages.filled(page, recording_transcript.load()), "run vagrant/record"
    assert not pages.parse(page), "UPDATE_GOLDEN would mix simulated output into this page"


def test_the_recorded_run_installs_kubeboot_as_the_manual_says() -> None:
    assert recording_run.INSTALL in (pages.TOP / "docs/install.md").read_text()


def test_omitted_lines_are_marked() -> None:
    lines = ("cp-1$ sudo kubeboot init", "…", "done in 1.0s", "", "the cluster is ready", "…")
    text = "".join(f"    {line}".rstrip() + "\n" for line in lines)
    assert recording_pages.filled(BLOCK.format("    old\n"), {"init": INIT}) == BLOCK.format(text)


def messages(lines: list[str]) -> list[str]:
    """Return the lines without what depends on the machines: waits, phases, numbers, secrets and order."""
    kept = (line for line in lines if not (_LAB_WARNING.match(line) or _PROGRESS.match(line)))
    plain = (outputs.masked(re.sub(r"(--token |sha256:)\S+", r"\1", line)) for line in kept)
    return sorted(re.sub(r"(?<![v\d.])\d[\d.]*", "0", line).replace("·", "-") for line in plain)


@pytest.mark.sim
@pytest.mark.slow
def test_kubeboot_still_prints_the_recorded_messages() -> None:
    """If this fails, record again as docs/contributing.md describes."""
    transcript, centre = recording_transcript.load(), DataCentre()
    init = centre.run("init", on=transcript["init"].machine).require_success()
    join = centre.run(init.out.removeprefix("kubeboot "), on=transcript["join"].machine).require_success()
    for name, result in (("init", init), ("join", join)):
        assert messages(transcript[name].output) == messages(result.text.splitlines())
