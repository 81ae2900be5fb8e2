"""The report of `kubeboot verify` as text and as JSON."""

from __future__ import annotations

import collections
import dataclasses
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any

import kubeboot
from kubeboot.base import printable
from kubeboot.base.errors import Symptom
from kubeboot.cli.output import results, text
from kubeboot.operations.doctor import symptoms
from kubeboot.operations.verify.guesses import GUESSES
from kubeboot.operations.verify.model import Check, Outcome, Report, Result
from kubeboot.preflight.model import Finding

if TYPE_CHECKING:
    from kubeboot.operations.doctor.examination import Diagnosis

_SHOWN = 5
"""The number of Nodes, and of failures of one check, that the text lists without -v."""


@dataclasses.dataclass(frozen=True)
class Presentation:
    """A report, with what doctor has found. `adapt` fits a hint to the user's command line."""

    report: Report
    diagnosis: Diagnosis | None
    seconds: float
    adapt: Callable[[str], str]
    is_verbose: bool = False

    def data(self) -> dict[str, Any]:
        report = self.report
        return {
            "passed": report.has_passed,
            "seconds": round(self.seconds, 3),
            "kubebootVersion": kubeboot.__version__,
            "kubernetesVersion": report.version,
            "network": report.network,
            "nodes": [{"name": name, "platform": platform} for name, platform in report.platforms],
            "checks": list(map(self._check_data, Check)),
            "failures": list(map(self._failure_data, report.failures)),
        }

    def text(self) -> str:
        report = self.report
        counts = collections.Counter(map(report.result, Check))
        summary = ", ".join(f"{counts[each]} {each}" for each in reversed(Result) if counts[each])
        unproved = "" if report.has_passed or report.failures else "; nothing was verified"
        rows = [(check, report.result(check), self._details(check)) for check in Check]
        return printable.lines(
            f"Kubernetes {report.version}, {report.network}; tested by kubeboot {kubeboot.__version__}",
            *self._by_text(report.platforms),
            "",
            results.format_table(("CHECK", "RESULT", "NODES"), rows),
            "",
            *(line for check in Check for line in self._failure_lines(report.of(check, Result.FAILED))),
            f"{len(Check)} checks in {text.format_seconds(self.seconds)}: {summary}{unproved}",
        )

    def _check_data(self, check: Check) -> dict[str, Any]:
        outcomes = [
            {"node": each.node or None, "result": each.result, "message": each.message}
            for result in Result
            for each in self.report.of(check, result)
        ]
        return {"name": check, "result": self.report.result(check), "nodes": outcomes}

    def _failure_data(self, failure: Outcome) -> dict[str, Any]:
        found = self._causes([failure])
        return {
            "check": failure.check,
            "node": failure.node or None,
            "message": failure.message,
            "causes": list(map(results.finding_data, found)),
            "hint": found[0].hint if found else self._advice([failure]),
        }

    def _details(self, check: Check) -> str:
        failed, skipped, passed = (self.report.of(check, result) for result in Result)
        if skipped and not failed:
            others = [f"passed on {self._nodes(each.node for each in passed)}"] if passed else []
            return "; ".join((*self._by_text((each.node, each.message) for each in skipped), *others))
        return self._nodes(each.node for each in failed or passed)

    def _failure_lines(self, failures: Sequence[Outcome]) -> Iterator[str]:
        if not failures:
            return
        for line in self._by_text((each.node, each.message) for each in failures[: self._shown]):
            yield f"[FAILED {failures[0].check}] {line}"
        found = self._causes(failures)
        for cause in found:
            message = cause.message.removeprefix(f"{cause.host}: ")
            yield f"    cause: [{cause.name}] {cause.host}: {message}"
            yield f"    fix: {cause.hint}"
        if not found:
            yield f"    hint: {self._advice(failures)}"
        yield ""

    def _causes(self, failures: Iterable[Outcome]) -> list[Finding]:
        seen = (Symptom(each.check, (each.node,) if each.node else ()) for each in failures)
        found = symptoms.explaining(seen, self.diagnosis) if self.diagnosis else ()
        return [dataclasses.replace(each, hint=self.adapt(each.hint)) for each in found]

    def _advice(self, failures: Sequence[Outcome]) -> str:
        if all(each.hint for each in failures):
            return failures[0].hint
        examined = self.diagnosis.machines if self.diagnosis else ()
        others = self._nodes(each.node for each in failures if each.node not in examined)
        doctor = f"`sudo kubeboot doctor` on {others} may find it; " if others else ""
        guesses = {**GUESSES, **dict(self.report.guesses)}
        return f"the cause is unknown; {doctor}{guesses[failures[0].check]}"

    @property
    def _shown(self) -> int | None:
        return None if self.is_verbose else _SHOWN

    def _nodes(self, names: Iterable[str]) -> str:
        listed = sorted(set(filter(None, names)))
        shown = listed[: self._shown]
        return text.format_hosts(shown) + (f" and {len(listed) - len(shown)} more" if shown != listed else "")

    def _by_text(self, pairs: Iterable[tuple[str, str]]) -> list[str]:
        """Return each text once, after the Nodes that have it."""
        nodes: dict[str, list[str]] = {}
        for node, words in pairs:
            nodes.setdefault(words, []).append(node)
        return [": ".join(filter(None, (self._nodes(names), words))) for words, names in nodes.items()]
