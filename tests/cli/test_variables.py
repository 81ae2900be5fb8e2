"""A variable has one meaning, because an exported one reaches every command."""

from __future__ import annotations

import collections
import re
from collections.abc import Iterator
from pathlib import Path

import click
import pytest
from click.core import ParameterSource
from packagelib import command_tree

from tests.cli.support import run

ONE_MEANING = {
    "APISERVER_ADVERTISE_ADDRESS": ("the address of the machine that is set up", "init, cloud-init"),
    "ARCH": ("the architecture of the artifacts", "artifacts list, artifacts pull"),
    "BUNDLE": ("a bundle on this computer", "init, doctor, preflight, addon enable, artifacts list"),
    "CA_KEYS": ("a directory with the keys of the CAs", "restore, certs renew, access issue"),
    "CONTROL_PLANE_ENDPOINT": ("the address of the cluster's API", "init, cloud-init"),
    "DRY_RUN": ("change nothing", "up, status"),
    "KUBECONFIG": ("the kubeconfig that leads to the cluster", "status, node remove"),
    "KUBERNETES_VERSION": ("the cluster's version", "init, addon import"),
    "LIMIT": ("the machines to work on", "up, exec"),
    "MAX_UNAVAILABLE": ("how many workers may be down at once", "upgrade apply, os reboot, restore"),
    "NO_DRAIN": ("leave the pods on a Node that is disrupted", "upgrade apply, os reboot"),
    "OPEN_FIREWALL": ("kubeboot may open the firewalls", "init, preflight"),
    "SINGLE": ("control planes run workloads", "up, init"),
    "SUDO": ("act as root on the machine", "exec, ssh, cp"),
    "TEMPLATES": ("the directory of custom addons", "addon list, addon import"),
    "TO": ("the directory that the command fills", "cloud-init, artifacts pull"),
    "TOKEN_TTL": ("the lifetime of a new cluster's token", "init, cloud-init"),
    "TTL": ("the lifetime of the credential that the command issues", "token create, access issue"),
    "UNDO": (
        "reverse what the command has done",
        "adopt, certs rotate-ca, etcd snapshot restore, etcd recover",
    ),
    "YES": ("ask for no confirmation", "up, down, os reboot, restore, ssh, cp, addon disable"),
}
"""The variables whose flags differ only in wording: the meaning, and one command for each wording."""


def contexts() -> dict[str, click.Context]:
    root = command_tree.root()
    return {ctx.command_path.partition(" ")[2]: ctx for ctx in (root, *command_tree.walk(root))}


def flags_with_variables() -> Iterator[tuple[str, click.Context, click.Option]]:
    for command, ctx in contexts().items():
        for param in ctx.command.get_params(ctx):
            if isinstance(param, click.Option) and param.envvar:
                yield command, ctx, param


def test_flags_share_a_variable_only_if_they_mean_the_same() -> None:
    """If this fails, add the flag to kubeboot/cli/variables.py, or else its command to ONE_MEANING."""
    wordings: dict[str, dict[str, object]] = collections.defaultdict(dict)
    for command, _, option in flags_with_variables():
        wordings[str(option.envvar)][command] = option.is_flag, option.metavar, option.help
    for variable, by_command in wordings.items():
        first = next(iter(by_command))
        meaning, reviewed = ONE_MEANING.get(variable.removeprefix("KUBEBOOT_"), (f"as for `{first}`", first))
        known = {by_command[command] for command in reviewed.split(", ")}
        others = [command for command, wording in by_command.items() if wording not in known]
        assert not others, f"{variable} means: {meaning}"


def test_no_flag_takes_a_variable_that_has_a_meaning_of_its_own() -> None:
    page = (Path(__file__).parents[2] / "docs/flags.md").read_text(encoding="utf-8")
    own = {*re.findall(r"^\| `(KUBEBOOT_\w+)`", page, re.MULTILINE), "KUBEBOOT_MACHINE"}
    assert "KUBEBOOT_PASSPHRASE" in own
    assert not own & {option.envvar for _, _, option in flags_with_variables()}


def test_every_variable_sets_its_flag(monkeypatch: pytest.MonkeyPatch) -> None:
    for _, ctx, option in flags_with_variables():
        monkeypatch.setenv(str(option.envvar), "value")
        assert option.resolve_envvar_value(ctx) == "value", option.envvar
        monkeypatch.delenv(str(option.envvar))


def commands_set_by(variable: str, monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Parse every command without flags, and return those that take a value from the variable."""
    monkeypatch.setenv(variable, "1")
    found = set()
    for command, ctx in contexts().items():
        ctx.resilient_parsing = True
        ctx.command.parse_args(ctx, [])
        if any(ctx.get_parameter_source(name) is ParameterSource.ENVIRONMENT for name in ctx.params):
            found.add(command)
    return found


@pytest.mark.parametrize("name", ["FORCE", "NEW_CLUSTER", "START_WITHOUT", "ORIGIN", "WHOM"])
def test_a_variable_has_no_effect_on_any_command(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    assert commands_set_by(f"KUBEBOOT_{name}", monkeypatch) == set()


@pytest.mark.parametrize(
    ("name", "usual", "other"),
    [
        ("BUNDLE", "up", "cloud-init"),
        ("BUNDLE_KEY", "up", "cloud-init"),
        ("CONTEXT", "status", "kubeconfig"),
        ("CONTROL_PLANE", "join", "up"),
        ("FROM", "up", "bundle create"),
        ("NAMESPACE", "access issue", "addon import"),
        ("ROLE", "join", "access issue"),
        ("SET", "addon enable", "addon import"),
        ("TO", "artifacts pull", "bundle create"),
    ],
)
def test_a_variable_keeps_its_usual_meaning(
    name: str, usual: str, other: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert commands_set_by(f"KUBEBOOT_{name}", monkeypatch) & {usual, other} == {usual}


def test_a_control_plane_in_the_variable_is_not_taken_for_a_directory_of_artifacts() -> None:
    assert run("bundle", "create", "--dry-run", env={"KUBEBOOT_FROM": "ops@cp-1"}).code == 0


@pytest.mark.parametrize("value", ["1", "1.4.0"])
def test_a_script_can_keep_a_version_number_in_a_variable(value: str) -> None:
    ran = run("config", "print", "--defaults", env={"KUBEBOOT_VERSION": value})
    assert ran.code == 0 and "kind: Cluster" in ran.out
