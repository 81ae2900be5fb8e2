"""`helm`: what a chart is, and the objects that it renders."""

from __future__ import annotations

import dataclasses
import shutil
import subprocess
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from kubeboot import errors, render
from kubeboot.actions.charts import chart_options
from kubeboot.config import versions
from kubeboot.host.local import SEARCH_PATH
from kubeboot.kube.api import Object


@dataclasses.dataclass(frozen=True)
class Chart:
    """A chart's archive or directory, and a file with values for it."""

    path: str
    values_file: str | None = None

    def about(self) -> Mapping[str, Any]:
        """Its Chart.yaml."""
        return dict(render.load_untrusted(_run("show", "chart", self.path)))

    def values(self) -> Mapping[str, Any]:
        """Its values, with those of the file."""
        own = render.load_untrusted(_run("show", "values", self.path)) or {}
        given = render.load_untrusted(Path(self.values_file).read_bytes()) if self.values_file else {}
        return chart_options.merge(own, given or {})

    def render(self, name: str, namespace: str, values: Mapping[str, Any]) -> list[Object]:
        """The objects of a release with this name, hooks included. `values`: over those of the file."""
        with tempfile.NamedTemporaryFile("w", suffix=".yaml") as more:
            more.write(render.dump(values))
            more.flush()
            files = [path for path in (self.values_file, more.name if values else None) if path]
            text = _run(
                "template",
                name,
                self.path,
                f"--namespace={namespace}",
                "--include-crds",
                f"--kube-version={versions.RELEASES[versions.NEWEST].version}",
                *(f"--values={path}" for path in files),
            )
        try:
            found = render.load_all(text)
        except yaml.YAMLError as error:
            raise unusable(self.path, str(error).splitlines()[0]) from None
        lists = (obj.get("items") or () if obj.get("kind") == "List" else [obj] for obj in found)
        return [obj for each in lists for obj in each]


def _run(*arguments: str) -> str:
    """What `helm` prints. sudo's PATH may lack /usr/local/bin, where its installer puts it."""
    helm = shutil.which("helm") or shutil.which("helm", path=SEARCH_PATH) or "helm"
    try:
        done = subprocess.run(
            (helm, *arguments), stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False
        )
    except FileNotFoundError:
        raise errors.UsageProblem(
            "a chart is rendered by `helm`, which is not installed here",
            hint="install it from https://helm.sh/docs/intro/install; the cluster's machines do not need it",
            reason="KB_ADDON",
        ) from None
    if done.returncode:
        lines = done.stderr.strip().splitlines() or [f"exit code {done.returncode}"]
        raise errors.ConfigInvalid(
            f"helm {arguments[0]}: {lines[-1].removeprefix('Error: ')}",
            hint="--values FILE gives the chart its values" if arguments[0] == "template" else None,
            reason="KB_ADDON",
            output=done.stderr if len(lines) > 1 else None,
        )
    return done.stdout


def unusable(name: str, why: str) -> errors.ConfigInvalid:
    """The error for a chart that cannot become an addon."""
    return errors.ConfigInvalid(
        f"{name} cannot become an addon: {why}",
        hint="--values FILE gives the chart its values, such as the versions of images",
        reason="KB_ADDON",
    )
