"""Runs `helm` to get the description of a chart, its values, and its rendered manifest."""

from __future__ import annotations

import dataclasses
import json
import re
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from kubeboot.base import errors, programs, timeouts
from kubeboot.cluster.charts import chart_values
from kubeboot.cluster.charts.chart_values import ValuesFile
from kubeboot.config import built_in_kinds, kubernetes_yaml, versions
from kubeboot.config.addons import MAX_TEMPLATE_BYTES
from kubeboot.host.local import SEARCH_PATH

MAX_SECONDS = 60.0
"""For one run. Large charts take a few seconds."""
_SKIP_SCHEMA = "--skip-schema-validation"
_VALUES_HINT = "set the chart's values with --values FILE or --set PATH=VALUE"
LEAVE_PARTS_OUT = "disable parts of the chart with --values, or import them as separate addons"
_HINTS = (
    ("kubeVersion", "specify the version of your cluster with --kubernetes-version VERSION"),
    ("missing in charts/", "`helm dependency build CHART` downloads the charts that it depends on"),
    (
        r"\.[a-z]+/v\d(\w*\d)?\b(?!\.)|\bCRDs?\b",
        f"specify the APIs that your cluster serves with --api-versions GROUP/VERSION; {_VALUES_HINT}",
    ),
    ("", _VALUES_HINT),
)
"""Hints for errors of `helm template`. The first pattern that occurs in the error selects the hint."""


class HelmFailed(errors.ConfigInvalid):
    """Helm has exited with an error."""


@dataclasses.dataclass(frozen=True)
class Chart:
    """A chart's archive or directory, the user's values, and the cluster's version and APIs."""

    path: str
    files: tuple[ValuesFile, ...] = ()
    assignments: tuple[tuple[str, str], ...] = dataclasses.field(default=(), repr=False)
    """A flag such as --set, and its argument."""
    api_versions: tuple[str, ...] = ()
    kubernetes_version: str = versions.RELEASES[versions.DEFAULT].version
    program: Path | None = None
    """The `helm` to run; by default, the installed one."""

    def about(self) -> Mapping[str, Any]:
        """Return the chart's Chart.yaml."""
        return self._mapping(_run(self.program, ("show", "chart", self.path)))

    def values(self) -> Mapping[str, Any]:
        """Return the chart's values merged with the user's. Helm merges them by rendering a stub chart."""
        defaults = _run(self.program, ("show", "values", self.path))
        with tempfile.TemporaryDirectory(prefix="kubeboot-chart-") as directory:
            Path(directory, "Chart.yaml").write_text(
                "{apiVersion: v2, name: values, version: 1.0.0}", encoding="utf-8"
            )
            Path(directory, "values.yaml").write_bytes(defaults)
            Path(directory, "templates").mkdir()
            Path(directory, "templates/values.yaml").write_text(
                "values: {{ toJson .Values }}", encoding="utf-8"
            )
            merged = self._mapping(self._template(("values", directory), self.files, ()))["values"]
        return _with_nulls(merged or {}, self._mapping(defaults))

    def render(self, name: str, namespace: str, overlay: Mapping[str, Any], paths: Sequence[str]) -> bytes:
        """Return a release's manifest, with hooks. `overlay` replaces the user's values at `paths`."""
        arguments = (
            *(name, self.path, f"--namespace={namespace}", "--include-crds"),
            f"--kube-version={self.kubernetes_version}",
            f"--api-versions={','.join((*built_in_kinds.ALWAYS_SERVED, *self.api_versions))}",
        )
        if not paths:
            return self._template(arguments, self.files, ())
        files = (*self.files, ValuesFile("--option", json.dumps(overlay, ensure_ascii=False).encode()))
        try:
            return self._template((*arguments, _SKIP_SCHEMA), files, paths)  # no schema allows the marks
        except HelmFailed as error:
            if f"unknown flag: {_SKIP_SCHEMA}" not in error.message:
                raise
        return self._template(arguments, files, paths)

    def _template(self, arguments: Sequence[str], files: Sequence[ValuesFile], paths: Sequence[str]) -> bytes:
        with tempfile.TemporaryDirectory(prefix="kubeboot-values-") as directory:
            names = {}
            for number, file in enumerate(files):
                path = file.name if file.content is None else f"{directory}/{number}.yaml"
                if file.content is not None:
                    Path(path).write_bytes(file.content)
                names[path] = file.name
            values = (
                *(f"--values={path}" for path in names),
                *chart_values.set_flags(self.assignments, paths),
            )
            try:
                return _run(self.program, ("template", *arguments, *values), names)
            except HelmFailed as error:
                if "failed to parse" in f"{error.message} {error.output}":
                    chart_values.require_yaml(files)
                raise

    def _mapping(self, text: bytes) -> dict[str, Any]:
        try:
            return {
                key: value for each in kubernetes_yaml.load_all(text) for key, value in dict(each).items()
            }
        except (TypeError, ValueError) as error:
            raise unusable(self.path, str(error), "`helm lint CHART` checks its files") from None


def _with_nulls(values: Mapping[str, Any], defaults: Mapping[str, Any]) -> dict[str, Any]:
    """Helm drops values whose default is null, but they can be options too."""
    restored = dict(values)
    for name, default in defaults.items():
        if default is None:
            restored.setdefault(name, None)
        elif isinstance(default, dict) and isinstance(values.get(name), dict):
            restored[name] = _with_nulls(values[name], default)
    return restored


def _run(program: Path | None, arguments: Sequence[str], names: Mapping[str, str] | None = None) -> bytes:
    """Run `helm` and return its output. `names` maps temporary files to the user's names, for errors."""
    # sudo's PATH may lack /usr/local/bin, where Helm's installer puts it.
    helm = program or shutil.which("helm") or shutil.which("helm", path=SEARCH_PATH) or "helm"
    try:
        seconds = timeouts.extended(MAX_SECONDS)
        done = programs.run("Helm", (helm, *arguments), seconds, max_output=MAX_TEMPLATE_BYTES)
    except FileNotFoundError:
        raise errors.UsageProblem(
            "importing a chart requires `helm`, which is not installed on this computer",
            hint="install it from https://helm.sh/docs/intro/install; only this computer needs it",
            reason="KB_ADDON",
        ) from None
    except programs.TooMuchOutput:
        why = f"it renders more than {MAX_TEMPLATE_BYTES >> 20} MiB"
        raise unusable(arguments[2], why, LEAVE_PARTS_OUT) from None
    except programs.Stopped as error:
        raise errors.ConfigInvalid(
            f"helm {arguments[0]} did not finish for {arguments[2]}: {error}",
            hint="check the chart and its values for a loop; if this computer was busy, try again",
            reason="KB_ADDON",
        ) from None
    if done.returncode:
        messages = done.stderr.decode(errors="replace")
        for path, name in (names or {}).items():
            messages = messages.replace(path, name)
        raise _failure(arguments[0], messages.strip() or f"exit code {done.returncode}")
    return done.stdout


def _failure(command: str, messages: str) -> HelmFailed:
    """Helm prints warnings before its line `Error:`, and details and advice after it."""
    lines = [line for line in messages.splitlines() if line.strip() and not line.startswith("Use --debug")]
    start = next((number for number, line in enumerate(lines) if line.startswith("Error: ")), -1)
    headline = " ".join(line.strip() for line in lines[start:][:3]).removeprefix("Error: ")
    hint = next(hint for pattern, hint in _HINTS if re.search(pattern, headline))
    return HelmFailed(
        f"helm {command}: {headline}",
        hint=hint if command == "template" else None,
        reason="KB_ADDON",
        output="\n".join(lines) if len(lines) > len(lines[start:][:3]) else None,
    )


def unusable(name: str, why: str, hint: str = _VALUES_HINT) -> errors.ConfigInvalid:
    """Return the error for a chart that cannot be imported as an addon."""
    return errors.ConfigInvalid(f"{name} cannot be imported as an addon: {why}", hint=hint, reason="KB_ADDON")
