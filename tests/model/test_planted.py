"""The model finds each planted bug, without the help of any other test."""

from __future__ import annotations

import os
import re

import pytest

from tests.model import maintenance, sequence, sites
from tests.model.planted import BUGS, MAINTENANCE_BUGS, Bug
from tests.model.script import Script
from tests.model.session import Violation

pytestmark = pytest.mark.sim
LIMIT = 200


def violation(bug: Bug, seed: int) -> Violation | None:
    sites.built(*sequence.site_of(seed))  # the cached site must not have the bug
    with pytest.MonkeyPatch.context() as patch:
        bug.plant(patch)
        try:
            sequence.run(seed)
        except Violation as error:
            return error
    return None


def test_the_functions_of_the_bugs_exist(monkeypatch: pytest.MonkeyPatch) -> None:
    for bug in (*BUGS.values(), *MAINTENANCE_BUGS.values()):
        bug.plant(monkeypatch)


@pytest.mark.long
@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if bug.script])
def test_a_rare_bug_is_found_by_its_script(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    bug, planted = BUGS[name], Script("small")
    bug.script(Script("small"))  # it passes without the bug
    bug.plant(monkeypatch)
    with pytest.raises(Violation, match=bug.symptom):
        bug.script(planted)


@pytest.mark.chaos
@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if not bug.script])
def test_a_planted_bug_is_found(name: str) -> None:
    first = int(os.environ.get("KUBEBOOT_SEED", 0))
    for number, seed in enumerate(range(first, first + LIMIT), 1):
        if (found := violation(BUGS[name], seed)) and re.search(BUGS[name].symptom, str(found)):
            sequence.run(seed)  # it passes without the bug
            print(
                f"\n{name}: found by sequence {number}",
                *found.__notes__[-4:-1],
                found,
                sep="\n    ",
                flush=True,
            )
            return
    pytest.fail(f"{LIMIT} sequences did not find it")


@pytest.mark.chaos
@pytest.mark.parametrize("name", MAINTENANCE_BUGS)
def test_a_planted_bug_of_maintenance_is_found(name: str) -> None:
    bug = MAINTENANCE_BUGS[name]
    for seed in range(LIMIT):
        with pytest.MonkeyPatch.context() as patch:
            bug.plant(patch)
            try:
                maintenance.run(seed)
                continue
            except Violation as error:
                found = str(error)
        if re.search(bug.symptom, found):
            maintenance.run(seed)  # it passes without the bug
            print(f"\n{name}: found by seed {seed}: {found[:200]}", flush=True)
            return
    pytest.fail(f"{LIMIT} runs did not find it")
