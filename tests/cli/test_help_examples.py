"""The help's examples are valid, and address the README's reader, who has cluster.yaml and no Ansible."""

from __future__ import annotations

import re
import shlex
import tomllib

import click

from tests.every import every
from tests.hints import source
from tests.hints.mentions import COMMANDS, FLAGS

EXAMPLES = {name: getattr(command, "examples", ()) for name, command in COMMANDS.items()}
FIRST_RUN = "kubeboot up --control-plane ops@10.0.0.11 --worker ops@10.0.0.12 --worker ops@10.0.0.13"


def invocations(example: str) -> list[tuple[str, list[str]]]:
    """Return the name and the arguments of each kubeboot command in a line of shell."""
    found = []
    for line in re.findall(r"(?:^| )kubeboot (.*?)(?= [|<>&] |$)", example.partition(" #")[0]):
        name = max((name for name in COMMANDS if f"{line} ".startswith(f"{name} ")), key=len)
        found.append((name, shlex.split(re.sub(r"\$\(.*?\)", "", line.removeprefix(name)))))
    return found


@every("name", EXAMPLES)
def test_every_example_parses(name: str) -> None:
    for used, arguments in (each for example in EXAMPLES[name] for each in invocations(example)):
        command = COMMANDS[used]
        assert not isinstance(command, click.Group), arguments
        parser = command.make_parser(click.Context(command, **command.context_settings))
        _, extra, _ = parser.parse_args(arguments)
        assert extra in ([], ["..."]), used


@every("name", EXAMPLES)
def test_the_first_example_for_a_cluster_uses_the_saved_file(name: str) -> None:
    first = next(example for example in EXAMPLES[name] if example != FIRST_RUN)
    if any("--inventory" in FLAGS[used] for used, _ in invocations(first)):
        assert first.startswith("kubeboot ") and " --config cluster.yaml" in first


@every("name", EXAMPLES)
def test_an_example_needs_ansible_only_if_it_says_so(name: str) -> None:
    for example in EXAMPLES[name]:
        if re.search(r" -i |--inventory|hosts\.ini|kube_node|kube_control_plane", example):
            assert "Ansible inventory" in example.partition(" #")[2]


def test_the_help_and_the_package_advertise_the_first_command_of_the_readme() -> None:
    readme = " ".join((source.ROOT / "README.md").read_text().replace("\\\n", "").split())
    project = tomllib.loads((source.ROOT / "pyproject.toml").read_text())["project"]
    assert FIRST_RUN in readme
    assert EXAMPLES[""][0] == EXAMPLES["up"][0] == FIRST_RUN
    assert "kubeboot up" in project["description"] and "kubeboot up" in (COMMANDS[""].help or "")
