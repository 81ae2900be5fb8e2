"""At a terminal, commands offer to install the packages without which preflight would fail."""

from __future__ import annotations

import pytest

from tests.fakes.datacentre.centre import DataCentre
from tests.fakes.distributions import change_facts, installations, provides

pytestmark = [pytest.mark.sim, pytest.mark.slow]
QUESTION = "install them"
UP = "up --control-plane cp-1 --worker w-1"


def remove_nft(centre: DataCentre, *names: str) -> DataCentre:
    for name in names:
        change_facts(centre[name], commands=centre[name].known_facts.commands - {"nft"})
        centre[name].repository = {"nftables": provides("nft")}
    return centre


def test_one_answer_covers_all_new_machines_and_later_a_member() -> None:
    centre = remove_nft(DataCentre(), "cp-1", "w-1")
    assert centre.run(UP, answers="yes\n").require_success().err.count(QUESTION) == 1
    assert installations(centre["cp-1"]) == installations(centre["w-1"]) == ["apt-get nftables"]
    remove_nft(centre, "w-1")["w-1"].stop("kubelet.service")
    centre.run(UP, answers="yes\n").require_success()
    assert "nft" in centre["w-1"].facts().commands


@pytest.mark.long
def test_init_and_join_install_after_a_yes() -> None:
    centre = remove_nft(DataCentre(), "cp-1", "w-1")
    join = centre.run("init", on="cp-1", answers="y\n").require_success().out
    centre.run(join.partition("kubeboot ")[2], on="w-1", answers="yes\n").require_success()
    assert installations(centre["cp-1"]) == installations(centre["w-1"]) == ["apt-get nftables"]


@pytest.mark.parametrize(
    ("line", "answers", "questions"),
    [
        *((line, answers, 1) for line in ("init", UP) for answers in ("no\n", "")),
        *((line, None, 0) for line in ("init", UP)),
        *((f"{line} {flag}", "yes\n", 0) for line in ("init", UP) for flag in ("-o json", "--dry-run")),
        (f"{UP} --yes", "yes\n", 0),
        ("plan --control-plane cp-1", "yes\n", 0),
    ],
)
def test_without_consent_nothing_changes_and_the_hint_names_the_flag(
    line: str, answers: str | None, questions: int
) -> None:
    centre = remove_nft(DataCentre(), "cp-1", "w-1")
    result = centre.run(line, on="cp-1" if line.startswith("init") else "workstation", answers=answers)
    assert result.err.count(QUESTION) == questions and not result.changes
    assert "--install-packages" in result.text and "--ignore-preflight-errors" not in result.text


def test_nothing_is_offered_against_the_variable_or_beside_another_error() -> None:
    centre = remove_nft(DataCentre(), "cp-1")
    refused = centre.run("init", on="cp-1", answers="yes\n", env={"KUBEBOOT_INSTALL_PACKAGES": "false"})
    change_facts(centre["cp-1"], memory=1 << 28)
    blocked = centre.run("init", on="cp-1", answers="yes\n")
    assert refused.code == blocked.code == 3 and QUESTION not in refused.err + blocked.err
    assert "--install-packages; fix the other errors" in blocked.err
