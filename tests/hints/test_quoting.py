"""Every value in a printed command or a request's path goes through kubeboot/base/quoting.py."""

from __future__ import annotations

import ast
import functools
import re

import pytest

from tests.every import every
from tests.hints.commands import unquoted
from tests.hints.source import ROOT

EXCEPTIONS = {
    "a message names a flag and its value, and proposes no command": (
        "cli/backup_options.py path",
        "cli/commands/join.py name",
        "cli/help_layout.py flag",
        "cli/secret_options.py path",
        "config/rules/control_plane.py argument.value",
        "operations/adopt/comparison/kubelets.py value",
        "preflight/kubelet_overrides.py ','.join(given)",
        "preflight/kubelet_overrides.py name",
    ),
    "it is a command that kubeboot has written": (
        "operations/doctor/dropped_packets.py rule",
        "cli/habits/translate.py to",
        "cli/node_commands.py name",
        "components/etcd/data.py self.way_out",
        "components/network/agent.py verb",
        "components/workloads/replicas.py verb",
        "preflight/other_clusters.py _retire(context, unit)",
    ),
    "it is a line of a file, which is not printed": (
        "components/etcd/snapshots.py shlex.quote(key)",
        "components/load_balancer/keepalived.py _virtual_address(spec)",
        "components/load_balancer/keepalived.py node.interface",
        "fleet/access/login.py jump_keys",
        "operations/adopt/comparison/kubelet_unit.py escaped",
        "operations/adopt/comparison/kubelet_unit.py extra",
        "host/iptables.py chain",
        "host/iptables.py rule",
    ),
}
"""The values that only seem to be unquoted, by the reason."""
SCRIPTS = (
    "operations/cloud_init/user_data.py",
    "components/etcd/defragmentation.py",
    "components/etcd/snapshots.py",
    "components/network/metadata_block.py",
    "fleet/runs/hooks.py",
    "host/ssh/exec.py",
    "host/ssh/interactive/terminal.py",
    "inventory/ansible.py",
    "base/quoting.py",
)
"""The modules that use `shlex` for commands that are run. A placeholder would be wrong in those."""


@functools.cache
def sources() -> dict[str, str]:
    package = ROOT / "kubeboot"
    return {str(path.relative_to(package)): path.read_text() for path in sorted(package.rglob("*.py"))}


@pytest.mark.slow
def test_every_value_in_a_printed_command_is_quoted() -> None:
    """Write `{arg(value)}`; see kubeboot/base/quoting.py."""
    found = {
        f"{name} {ast.unparse(value)}": value.lineno
        for name, code in sources().items()
        for value in unquoted(code)
    }
    listed = {each for values in EXCEPTIONS.values() for each in values}
    assert [f"{each} in line {line}" for each, line in found.items() if each not in listed] == []
    assert listed - found.keys() == set()


def test_only_scripts_are_quoted_with_shlex() -> None:
    users = {name for name, code in sources().items() if re.search(r"shlex\.(quote|join)|from shlex", code)}
    assert users == set(SCRIPTS)


def test_every_value_in_an_api_path_is_a_segment() -> None:
    value = re.compile(r"""f["']/apis?/[^"]*?\{(?![\w.]*[A-Z]\})""")
    templates = {"cluster/charts/import_chart.py"}  # writes an addon's description, and sends nothing
    assert {name for name, code in sources().items() if value.search(code)} == templates


@every(
    ("expression", "found"),
    [
        ('f"kubectl -n {a} describe pod {b}"', "a b"),
        ('f"kubectl -n {arg(a)} describe pod {arg(b)}"', ""),
        ('f"{a} is gone; run `sudo kubeboot node remove {b}` on {c}"', "b"),
        ('f"journalctl -u {a} shows why {b} has failed"', "a"),
        ('f"on {a}: rm -r {b}; systemctl restart {c}"', "b c"),
        ('f"run `frobnicate {a}`"', "a"),
        ('f"or add --limit={a}"', "a"),
        ('f"{context.remove_command} {a}"', "a"),
        ('"kubectl drain " + a', "a"),
        ('"kubectl drain {}".format(a)', "a"),
        ("row.fix.format(node=a, other=b)", "a"),
        ('(kubectl := f"kubectl -n {arg(a)}") and f"{kubectl} delete pod {b}"', "b"),
        ('(target := f"pod/{a}") and f"kubectl delete {target}"', "target"),
        ('f"kubectl drain {shlex.quote(a)}"', "shlex.quote(a)"),
        ('f"systemctl restart {kubelet.UNIT}"', ""),
    ],
)
def test_an_unquoted_value_is_found(expression: str, found: str) -> None:
    code = f'FIXES = ["kubectl drain {{node}}"]\ndef hint(a, b, c): return {expression}'
    assert " ".join(map(ast.unparse, unquoted(code))) == found
