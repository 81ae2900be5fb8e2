"""An operator who runs `up` on a damaged cluster, and does literally what its hints say."""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator

from tests.fakes.datacentre.clusters import Cluster, Report
from tests.fakes.entries import File
from tests.faults.damage import OFF, SNAPSHOT, Case, command_of, members

_NAMES = r"((?:(?:cp|e)-\d(?:, ?)?)+)"
_OTHERWISE = "if that is impossible, "


@dataclasses.dataclass
class Operator:
    """`backup` is the cluster before the damage, from which files can be copied back."""

    cluster: Cluster
    case: Case
    backup: Cluster
    log: list[str] = dataclasses.field(default_factory=list)
    commands: int = 0
    """How many kubeboot commands the advice has asked for, apart from `up` itself."""
    has_restored_data: bool = False
    has_restored_files: bool = False
    has_recovered: bool = False
    _flags: str = ""

    def up(self) -> Report:
        return self._record(f"up --yes{self._flags}", self.cluster.run(f"up --yes{self._flags}"))

    def follow(self, report: Report) -> None:
        """Follow the hint of the error, or that of each failed machine."""
        failed = [each for each in report.last.get("hosts", ()) if each["state"] in ("failed", "unreachable")]
        assert self.commands <= 5, "the advice does not end"
        actions = []
        for problem in failed or [report.last]:
            actions += self._follow(problem)
        assert actions, "no hint can be followed"
        self.log += actions

    def _follow(self, problem: dict[str, str]) -> Iterator[str]:
        hint, _, otherwise = (problem.get("hint") or "").partition(_OTHERWISE)
        wanted = _names(f"bring back {_NAMES}", hint)
        if problem.get("state") == "unreachable" and "switched off" not in hint:
            wanted = [problem["host"]]
        elif problem.get("reason") in ("KB_UNREACHABLE", "KB_NO_CONTROL_PLANE") and not otherwise:
            wanted = wanted or _names(rf"\n  {_NAMES}: \S+ does not answer", problem["message"]) * (
                "keep" not in hint
            )
        assert self.case.dropped.isdisjoint(wanted) or self._is_repairer_off, (
            "the hint starts a dropped member"
        )
        wanted = [name for name in wanted if name not in self.case.dropped]
        if wanted and (self.case.returns or self._is_repairer_off or self._is_only_plane(wanted)):
            for name in wanted:
                self.cluster[name].power_on()
            self.cluster.centre.wait()
            yield f"switched on {wanted}"
        elif problem.get("state") == "unreachable":
            self.cluster = self.cluster.only(re.sub(rf"{problem['host']} ?", "", self.cluster.machines))
            yield f"took {problem['host']} out of the inventory"
        else:
            yield from self._type(otherwise if wanted and otherwise else hint, problem)

    @property
    def _is_repairer_off(self) -> bool:
        """Nothing that can be read shows the repair then, and the operator must not confirm the risk."""
        place = self.case.history.place
        return (
            bool(self.case.dropped) and self.case.damage.get(place) == OFF and self.cluster[place].unreachable
        )

    def _is_only_plane(self, names: list[str]) -> bool:
        """The restore of a backup onto new machines is tested elsewhere."""
        off = {name for name in self.cluster.names if self.cluster[name].unreachable}
        planes = {name for name in self.cluster.names if name.startswith("cp-")}
        return bool(names) and (
            planes <= off or not any(map(self._has_data, {*members(self.case.shape)} - off))
        )

    def _has_data(self, name: str) -> bool:
        return any(path.startswith("/var/lib/etcd/member/wal/") for path in self.cluster[name].files)

    def _type(self, hint: str, problem: dict[str, str]) -> Iterator[str]:
        if found := re.search(r"add `(--start-without \S+)`", hint):
            self._flags = f" {found[1]}"
            yield found[1]
        for name in _names(rf"copy (?:the files|that file) back to {_NAMES}", hint):
            for path in re.findall(r"/etc/kubernetes/[\w./-]+\w", problem["message"]):
                self.cluster[name].write(path, self.backup[name].content(path), 0o600)
            self.has_restored_files = True
            yield f"copied files to {name}"
        if "decide which side" in hint:
            alone = re.findall(r"^ *(\S+): etcd cluster .* members \1$", problem["message"], re.MULTILINE)
            for name in self.case.dropped or alone:
                self._set_data_aside(name)
                yield f"set the data of {name} aside"
        shell = [*_shell_commands(hint, problem.get("host", ""))]
        for name, words in shell:
            if words[0] == "touch":
                self.cluster[name].files[words[1]] = File(b"marker")
            else:
                self.cluster[name].rename(*words[2:])
            self.cluster.centre.wait()
            yield f"{name}$ {' '.join(words)}"
        for name in _names(f"switch off {_NAMES}", hint):
            self.cluster[name].power_off()
        hint = hint.replace("a machine that runs etcd", members(self.case.shape)[0])
        commands = re.findall(rf"`sudo kubeboot ([^`]+)` on {_NAMES}", hint.partition("; if nothing")[0])
        if commands and not shell:
            yield from (self._run_on(name.strip(", "), line) for line, name in commands)
        elif problem.get("reason") in ("KB_UPGRADE", "KB_ROTATION"):
            self.commands += 1
            report = self._record(
                command_of(self.case.history), self.cluster.run(command_of(self.case.history))
            )
            if report.code:
                self.follow(report)
            yield "resumed the change"

    def _set_data_aside(self, name: str) -> None:
        machine = self.cluster[name]
        machine.stop("kubelet.service")
        for program in filter(None, map(machine.programs.get, ("etcd", "kube-apiserver"))):
            machine.end(program)
        machine.rename("/var/lib/etcd/member", "/var/lib/etcd/set-aside")

    def _run_on(self, name: str, line: str) -> str:
        self.commands += 1
        self.has_restored_data |= "restore" in line
        self.has_recovered |= "recover" in line
        line = line if "save" in line else f"{line.replace('latest', SNAPSHOT)} --yes"
        assert not self._record(f"{name}$ {line}", self.cluster.run_on(name, line)).code, (
            "the advice has failed"
        )
        return line

    def _record(self, line: str, report: Report) -> Report:
        problems = [report.last, *(each for each in report.last.get("hosts", ()) if each.get("message"))]
        self.log.append(f"{line}: exit code {report.code}")
        self.log += (
            f"    {each.get('host') or ''} {each.get('reason')}: {each['message']}\n"
            f"      hint: {each.get('hint')}"
            for each in problems
            if each.get("message")
        )
        return report


def _names(pattern: str, text: str) -> list[str]:
    return [name for found in re.findall(pattern, text) for name in re.findall(r"\w+-\d", found)]


def _shell_commands(hint: str, host: str) -> Iterator[tuple[str, list[str]]]:
    """Yield each `touch` and `mv`, with the machine that was named last before it."""
    for found in re.finditer(r"`sudo ((?:touch|mv) [^`]+)`", hint):
        yield (host, *_names(f"on {_NAMES}", hint[: found.start()]))[-1], found[1].split()
