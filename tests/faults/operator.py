"""An operator who runs `up` on a damaged cluster, and does literally what its hints say.

After each command, it checks that nothing was lost that the command had no consent to drop.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Iterator
from typing import Any

from tests.fakes.datacentre.centre import KILLED
from tests.fakes.datacentre.clusters import Cluster, Report
from tests.fakes.datacentre.etcd import Etcd
from tests.fakes.entries import File, below
from tests.faults.damage import OFF, SHARED, SNAPSHOT, Case, members
from tests.faults.writer import Writer, quorums

Problem = dict[str, Any]
_NAMES = r"((?:(?:cp|e|w)-\d(?:, ?| and (?=\w+-\d))?)+)"
_OTHERWISE = "if that is impossible, "
_DROPS_WRITES = re.compile(r"etcd (recover|snapshot restore)(?!.* --undo)")
_ONLY_READS = re.compile(r"(doctor|status|etcd status|plan|support)\b")
_MAX_COMMANDS = 14


@dataclasses.dataclass
class Operator:
    """`backup` is the cluster before the damage, from which files can be copied back."""

    cluster: Cluster
    case: Case
    backup: Cluster
    writer: Writer
    log: list[str] = dataclasses.field(default_factory=list)
    commands: int = 0
    has_restored_data: bool = False
    has_dropped: bool = False
    """Whether it has begun a recovery or a restore."""
    _kept: str = ""
    """A machine of the cluster that it has chosen, until the next `up`."""
    _flags: str = ""

    def up(self) -> Report:
        flags, self._flags = self._flags, " ".join(re.findall(r" --start-without \S+", self._flags))
        self._kept = ""
        return self._run("", f"up --yes{flags}")

    def follow(self, report: Report) -> None:
        """Follow the hint of the error, or that of each failed machine."""
        if report.code == KILLED:
            return
        failed = [each for each in report.last.get("hosts", ()) if each["state"] in ("failed", "unreachable")]
        skipped = [each for each in report.last.get("hosts", ()) if each["state"] == "skipped"]
        problems = {each.get("hint"): each for each in failed or skipped or [report.last]}
        actions = [action for each in problems.values() for action in self._follow(each)]
        assert actions, "no hint can be followed"

    def _note(self, action: str) -> str:
        self.cluster.centre.wait()
        self.log.append(action)
        return action

    def _follow(self, problem: Problem) -> Iterator[str]:
        hint, _, otherwise = self._choose(problem).partition(_OTHERWISE)
        wanted = _names(f"bring back {_NAMES}", hint)
        if problem.get("state") == "unreachable" and "switched off" not in hint:
            wanted = [problem["host"]]
        elif problem.get("reason") in ("KB_UNREACHABLE", "KB_NO_CONTROL_PLANE") and not otherwise:
            silent = _names(rf"\n  {_NAMES}: \S+ does not answer", problem["message"])
            wanted = wanted or ([] if "keep" in hint else silent)
        assert self.case.dropped.isdisjoint(wanted) or self._is_repairer_off, (
            "the hint starts a dropped member"
        )
        wanted = [name for name in wanted if name not in self.case.dropped]
        if wanted and (self.case.returns or self._is_repairer_off or self._is_only_plane(wanted)):
            for name in wanted:
                self.cluster[name].power_on()
            yield self._note(f"switched on {wanted}")
        elif problem.get("state") == "unreachable":
            yield self._take_out(problem["host"])
        else:
            yield from self._type(otherwise if wanted and otherwise else hint, problem)

    def _take_out(self, name: str) -> str:
        self.cluster = self.cluster.only(re.sub(rf"{name} ?", "", self.cluster.machines))
        return self._note(f"took {name} out of the inventory")

    def _choose(self, problem: Problem) -> str:
        """Return the hint, or one of its alternatives. The operator knows which keys are the right ones."""
        hint = problem.get("hint") or ""
        sides = re.split(rf"(?=to keep \D*?{_NAMES.replace('(', '(?:', 1)})", hint)[1:]
        if choices := re.findall(r"`kubeboot up --keys-from ([^`]+)`", hint):
            right = [each for each in choices if self._has_current_keys(each.split(","), problem["message"])]
            assert right or self.case.history.progress, "no choice has the cluster's keys"
            return f"add `--keys-from {(right or choices)[0]}`"
        if "to finish it" in hint and _OTHERWISE in hint and self.case.choice % 2:
            return hint.partition(_OTHERWISE)[2]
        if not sides:
            return hint
        has_repaired = self.case.history.kind in ("recovery", "restore") or self.has_dropped
        assert has_repaired, "there are two clusters, although nobody has recovered or restored one"
        side = sides[self.case.choice % len(sides)]
        self._kept = _names(_NAMES, side)[0]
        return side

    def _has_current_keys(self, names: list[str], message: str) -> bool:
        keys = (path for path in SHARED if path in message and SHARED[path][-1] == path)
        return all(
            any(self.cluster[n].content(key) == self.backup[n].content(key) for n in names) for key in keys
        )

    @property
    def _is_repairer_off(self) -> bool:
        """Nothing that can be read shows the repair then, and the operator must not confirm the risk."""
        place = self.case.history.place
        harm = self.case.damage.get(place)
        return bool(self.case.dropped and harm and harm.kind == OFF and self.cluster[place].unreachable)

    def _is_only_plane(self, names: list[str]) -> bool:
        """The restore of a backup onto new machines is tested elsewhere."""
        off = {name for name in self.cluster.names if self.cluster[name].unreachable}
        planes = {name for name in self.cluster.names if name.startswith("cp-")}
        return bool(names) and (
            planes <= off or not any(map(self._has_data, {*members(self.case.shape)} - off))
        )

    def _has_data(self, name: str) -> bool:
        return any(path.startswith("/var/lib/etcd/member/wal/") for path in self.cluster[name].files)

    def _type(self, hint: str, problem: Problem) -> Iterator[str]:
        for flag in re.findall(r"add `(--(?:start-without|keys-from) \S+)`", hint):
            self._flags += f" {flag}"
            yield self._note(flag)
        for name in _names(rf"copy [^`;]* back to {_NAMES}", hint):
            named = tuple(re.findall(r"/etc/kubernetes/[\w./-]+\w", f"{problem['message']} {hint}"))
            for path in (each for each in self.backup[name].files if below(each, named)):
                self.cluster[name].write(path, self.backup[name].content(path), 0o600)
            if name in _names(f"reboot {_NAMES}", hint):
                self.cluster[name].power_off()
                self.cluster[name].power_on()
            yield self._note(f"copied files to {name}")
        if hint.startswith("run `kubeboot up`"):
            yield "up"
        shell = [*_shell_commands(hint, problem.get("host", ""))]
        for name, words in shell:
            if words[0] == "touch":
                self.cluster[name].files[words[1]] = File(b"marker")
            else:
                self.cluster[name].rename(*words[2:])
            yield self._note(f"{name}$ {' '.join(words)}")
        for name in _names(f"switch off {_NAMES}", hint):
            working = quorums(self.cluster.centre)
            self.cluster[name].power_off()
            yield self._note(f"switched off {name}")
            assert quorums(self.cluster.centre) or not working, "the advice has ended a working quorum"
        hint = hint.replace("a machine that runs etcd", members(self.case.shape)[0])
        for name, line in () if shell else _commands(hint.partition("; if nothing")[0]):
            report = self._run(
                name, line if "snapshot save" in line else f"{line.replace('latest', SNAPSHOT)} --yes"
            )
            yield line
            has_changed = self.case.kills and self.case.returns_meanwhile
            assert report.code in (0, KILLED) or not name or has_changed, "the advice has failed"
            if report.code:
                self.follow(report)
                return
        yield from map(self._take_out, _names(f"take {_NAMES} out of the inventory", hint))

    def _run(self, name: str, line: str) -> Report:
        """Run a command on a machine, or without a `name` on the workstation."""
        centre, writer = self.cluster.centre, self.writer
        assert self.commands < _MAX_COMMANDS, "the advice does not end"
        writer.write()
        working, copies, keys = quorums(centre), writer.on_disks(), self._keys_on_disks()
        drops = bool(_DROPS_WRITES.match(line))
        others = {
            each.store for each in centre.running(Etcd) if each.is_ready() and each.machine.name != name
        }

        def watch() -> None:
            assert len(quorums(centre)) <= max(len(working), 1), "a second cluster has begun to serve"

        centre.watch = watch
        report = _start(self.cluster, name, line, self._find_kill_point(name, line))
        self.commands += 1
        self._record(f"{name}$ {line}", report)
        assert copies <= writer.on_disks(), "the last copy of a write is gone"
        assert keys <= self._keys_on_disks() or self.case.history.progress, "the last copy of a key is gone"
        if drops and "rescued" not in line:
            assert others <= quorums(centre), "the advice has dropped a working quorum"
            assert not others or self.has_dropped, "the advice drops the members of a working quorum"
        self.has_dropped |= drops
        self.has_restored_data |= drops and "restore" in line
        if self._kept or (drops and not report.code):
            writer.keep_only(self.cluster[self._kept or name])
        elif report.code != KILLED:
            assert quorums(centre) or not working, "the command has ended a working quorum"
        if report.code == KILLED and self.case.returns_meanwhile:
            self._bring_back_absent()
        return report

    def _find_kill_point(self, name: str, line: str) -> int | None:
        if (share := self.case.kills.get(self.commands)) is None:
            return None
        rehearsal = self.cluster.fork()
        rehearsal.centre.watch = None
        return int(share * len(_start(rehearsal, name, line, None).changes)) or None

    def _bring_back_absent(self) -> None:
        for name, harm in self.case.damage.items():
            if harm.kind == OFF and name in self.cluster.names and self.cluster[name].unreachable:
                self.cluster[name].power_on()
                self._note(f"{name} has come back")

    def _keys_on_disks(self) -> set[bytes]:
        current = {self.backup[name].content(path) for name in self.backup.names for path in SHARED}
        machines = self.cluster.centre.machines.values()
        return {file.data for machine in machines for file in machine.files.values()} & current - {b""}

    def _record(self, line: str, report: Report) -> None:
        self.log.append(f"{line}: exit code {report.code}")
        last = {} if report.code == KILLED else report.last
        self.log += (
            f"    {each.get('host') or ''} {each.get('reason')}: {each['message']}\n"
            f"      hint: {each.get('hint')}"
            for each in (last, *last.get("hosts", ()))
            if each.get("message")
        )


def _start(cluster: Cluster, name: str, line: str, kill_after: int | None) -> Report:
    if name:
        return cluster.run_on(name, line, kill_after=kill_after)
    return cluster.run(line, kill_after=kill_after)


def _names(pattern: str, text: str) -> list[str]:
    return [name for found in re.findall(pattern, text) for name in re.findall(r"\w+-\d", found)]


def _commands(hint: str) -> Iterator[tuple[str, str]]:
    """Yield each command that changes something with its machine, or "" for one of the fleet but `up`."""
    for is_local, line, names in re.findall(rf"`(sudo )?kubeboot ([^`]+)`(?: on {_NAMES})?", hint):
        line = re.sub(r" --(config \S+|yes)", "", line)
        if is_local and not _ONLY_READS.match(line):
            yield from ((name, line) for name in _names(_NAMES, names))
        elif (
            not is_local
            and line.split()[0] in ("upgrade", "certs")
            and "--undo" not in line
            and "abort" not in line
        ):
            yield "", line


def _shell_commands(hint: str, host: str) -> Iterator[tuple[str, list[str]]]:
    """Yield each `touch` and `mv`, with the machine that was named last before it."""
    for found in re.finditer(r"`sudo ((?:touch|mv) [^`]+)`", hint):
        yield (host, *_names(f"on {_NAMES}", hint[: found.start()]))[-1], found[1].split()
