"""The same mistake gets the same explanation in every YAML file that users give to kubeboot."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest

from kubeboot.artifacts.lock import UserLock
from kubeboot.base import errors
from kubeboot.cluster.charts import chart_values
from kubeboot.cluster.machine import cluster_access
from kubeboot.config import kubernetes_yaml, yaml_document
from kubeboot.inventory import ansible, ansible_messages
from tests.variants import long

MISTAKES = {
    "no-break space": ("all:\n  a:\u00a0secret\n  b: c\n", "contains U+00A0 (no-break space)"),
    "fence": ("```yaml\nall:\n  a: secret\n```\n", "is a Markdown code fence (remove the line)"),
    "tab": ("all:\n\ta: secret\n", "is indented with a tab"),
    "conflict": ("all:\n<<<<<<< HEAD\n  a: secret\n=======\n  a: b\n", "is a Git conflict marker"),
    "control": ("all:\n  a: secret\x1a\n", "contains the control character U+001A"),
}


def variables(directory: str) -> Callable[[Path], object]:
    def read(path: Path) -> object:
        (path.parent / directory).mkdir()
        path.rename(path.parent / directory / "all")
        return list(ansible_messages.find_yaml_errors(path.parent))

    return read


READERS: dict[str, Callable[[Path], object]] = {
    "Cluster file, patch": lambda path: [str(each) for each in yaml_document.parse(path.read_text(), "")[1]],
    "inventory": lambda path: list(ansible_messages.find_yaml_errors(path)),
    "group_vars": variables("group_vars"),
    "host_vars": variables("host_vars"),
    "addon": lambda path: list(kubernetes_yaml.load_all(path.read_text())),
    "values": lambda path: chart_values.require_yaml(chart_values.read_files([str(path)])),
    "kubeconfig": lambda path: cluster_access.read_kubeconfig(str(path), None),
    "lock file": lambda path: UserLock(path).read(),
}


@pytest.mark.parametrize("reader", READERS)
@pytest.mark.parametrize("mistake", MISTAKES)
def test_each_reader_names_the_mistake(reader: str, mistake: str, tmp_path: Path) -> None:
    text, explanation = MISTAKES[mistake]
    (path := tmp_path / "file.yaml").write_text(text)
    try:
        said = str(READERS[reader](path))
    except (ValueError, errors.ConfigInvalid) as error:
        said = str(error)
    assert said.count(explanation) == 1 and "secret" not in said and "\n" not in said


@pytest.mark.parametrize(
    ("line", "is_refused"),
    [
        ("\u00a0\u00a0ansible_user: ops", True),
        ("cp-1:\n  ansible_host:\u00a0192.0.2.1", True),
        ("ansible_user: “ops”", True),
        ("motd: “Welcome”", False),
        ("ansible_become_password: “secret”", False),
        ('ansible_user: "“ops”"', False),
    ],
)
def test_valid_yaml_is_refused_only_if_it_is_misread(line: str, is_refused: bool, tmp_path: Path) -> None:
    (path := tmp_path / "hosts.yaml").write_text(f"{line}\n")
    assert bool(list(ansible_messages.find_misread(path))) is is_refused


@pytest.mark.slow
@pytest.mark.needs("ansible-inventory")
@pytest.mark.parametrize("mistake", ["no-break space", long("fence"), long("tab")])
def test_ansibles_own_messages_are_replaced(mistake: str, tmp_path: Path) -> None:
    text, explanation = MISTAKES[mistake]
    (path := tmp_path / "hosts.yaml").write_text(text)
    with pytest.raises(errors.ConfigInvalid) as caught:
        ansible.read(path)
    (line,) = str(caught.value.output).splitlines()
    assert line.startswith(f"{path}:") and explanation in line
