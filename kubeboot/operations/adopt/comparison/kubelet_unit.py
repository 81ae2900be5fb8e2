"""The kubelet's unit and command line, and the drop-in that preserves the settings of replaced files."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Any

from kubeboot.components.effective.kubelet import Kubelet
from kubeboot.components.kubelet import kubelet_service
from kubeboot.host import unit_files
from kubeboot.host.unit_files import UnitSettings
from kubeboot.operations.adopt.comparison import intended
from kubeboot.operations.adopt.comparison.differences import Difference, Rule, Subject, between, find_rule

_UNIT = Subject(
    intended.KUBELET_UNIT, "KubeletUnit", "set the current values in a drop-in: `systemctl edit kubelet`"
)
_NOT_COMPARED = ("Description", "Documentation", "Environment", "EnvironmentFile", "ExecStart")
"""The last three are compared by their effect: the variables and the flags."""
_SPECIFIER = re.compile(r"%[a-zA-Z]")


def compare(before: Kubelet, after: Kubelet) -> Iterator[Difference]:
    """Yield all differences in the flags, the directives and the environment variables."""
    unused = {*_argument_variables(before.unit), *_argument_variables(after.unit)}
    yield from between(_UNIT, _normalize(before.unit, unused), _normalize(after.unit, unused))
    stored, running, future = before.after_restart().flags, before.flags, after.flags
    for flag in dict.fromkeys((*running, *future)):
        is_resolved_by_systemd = bool(_SPECIFIER.search(str(stored.get(flag))))
        if is_resolved_by_systemd and stored[flag] == future.get(flag):
            continue
        is_stale = stored.get(flag) != running.get(flag) and not is_resolved_by_systemd
        fix = (
            "the kubelet's files have changed since it started; revert the change, or apply it first with "
            "`systemctl daemon-reload && systemctl restart kubelet`"
            if is_stale
            else _where_flags_belong(flag, after)
        )
        subject = Subject(intended.KUBELET_FLAGS, "KubeletFlags", fix)
        yield from between(subject, running.get(flag), future.get(flag), (flag,))


def _where_flags_belong(flag: str, after: Kubelet) -> str:
    extra = after.unit.environment.get(kubelet_service.EXTRA_FLAGS_VARIABLE)
    path = after.origin(flag) or (extra.path if extra else kubelet_service.ENVIRONMENT_FILES[0])
    return f"write the current flags as --NAME=VALUE into {path}, which is the file used after the adoption"


def _argument_variables(unit: UnitSettings) -> list[str]:
    return re.findall(r"\$(\w+)", " ".join(unit.values("Service", "ExecStart")))


def _normalize(unit: UnitSettings, unused: set[str]) -> dict[str, dict[str, Any]]:
    """Normalize a unit for comparison. `unused` are the variables that only carry flags."""
    variables = {name: each.value for name, each in unit.environment.items() if name not in unused}
    fields: dict[str, dict[str, Any]] = {"env": variables}
    for section, name in unit.directives:
        if name not in _NOT_COMPARED:
            values = unit.values(section, name)
            value = dict.fromkeys(values, "set") if unit_files.is_list(name) else values[-1]
            fields.setdefault(section, {})[name] = value
    return fields


def keeping_drop_in(before: Kubelet, after: Kubelet, rules: Sequence[Rule]) -> str:
    """Return the drop-in that reverts the differences that no rule allows, or "" if there are none."""
    lost = [each for each in compare(before, after) if each.before is not None and not find_rule(each, rules)]
    flags = {each.path[0] for each in lost if each.subject != _UNIT}
    flags |= _from_replaced_files(before, after, rules)
    variables = {each.path[1] for each in lost if each.path[0] == "env"}
    sections = {
        "Service": [*_environment_lines(before.unit, variables), *_command_lines(before, after, flags)]
    }
    for each in lost:
        if each.subject == _UNIT and each.path[0] != "env":
            section, name, *item = each.path
            sections.setdefault(section, []).append(f"{name}={item[0] if item else each.before}")
    return "".join("\n".join((f"[{name}]", *lines, "")) for name, lines in sections.items() if lines)


def _from_replaced_files(before: Kubelet, after: Kubelet, rules: Sequence[Rule]) -> set[str]:
    """Return the flags that only the new kubeadm-flags.env would keep, since a run may stop before that."""
    moved = {
        flag: value
        for flag, value in before.flags.items()
        if after.origin(flag) == kubelet_service.FLAGS != before.origin(flag)
    }
    missing = between(Subject(intended.KUBELET_FLAGS, "", ""), moved, {})
    return {each.path[0] for each in missing if not find_rule(each, rules)}


def _environment_lines(unit: UnitSettings, variables: set[str]) -> Iterator[str]:
    """Yield the lines that keep the variables. An environment file stays in use, so it can be edited."""
    for line in unit.values("Service", "Environment"):
        words = (word for word in unit_files.split_words(line) if word.partition("=")[0] in variables)
        yield from (f"Environment={_quote(word)}" for word in words)
    paths = {unit.environment[name].path for name in variables}
    for line in unit.values("Service", "EnvironmentFile"):
        if line.removeprefix("-") in paths:
            yield f"EnvironmentFile={line}"


def _command_lines(before: Kubelet, after: Kubelet, flags: Iterable[str]) -> Iterator[str]:
    """Yield the ExecStart lines. Flags in the user's flags file are not copied, so that edits still apply."""
    kept = {flag for flag in flags if before.origin(flag) not in (None, *kubelet_service.ENVIRONMENT_FILES)}
    words = [f"--{name}={value}" for name, value in before.pairs if f"--{name}" in kept]
    command, extra, _ = "".join(after.unit.values("Service", "ExecStart")[-1:]).partition(
        f" ${kubelet_service.EXTRA_FLAGS_VARIABLE}"
    )
    if words and extra:
        escaped = " ".join(_quote(word.replace("%", "%%").replace("$", "$$")) for word in words)
        yield from ("ExecStart=", f"ExecStart={command} {escaped}{extra}")


def _quote(word: str) -> str:
    return json.dumps(word, ensure_ascii=False) if re.search(r"""[\s"'\\]""", word) else word
