"""Write Helm charts, and import them as addons with the real Helm."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.cluster.charts.import_chart import Imported, ImportOptions, import_chart
from tests.e2e.support import addons, component_programs
from tests.e2e.support.harness import TOP, Machine

LARGE = ((6000, 60, 20), (20, 25_000, 10), (12, 1, 900_000))
"""Charts that render 10 MB: the number of objects, their keys, and the length of each value."""
TOO_LARGE = (40, 1, 900_000)
SHOP = """\
apiVersion: example.org/v1
kind: Installation
metadata: {name: default}
spec: {since: 2024-01-31, operators: [=], limit: {{ .Values.limit }} }
---
apiVersion: v1
kind: Secret
metadata: {name: key, annotations: {helm.sh/resource-policy: keep}}
stringData: {password: {{ .Values.password | quote }} }
"""
"""A template whose custom resource is defined by another chart."""


@contextlib.contextmanager
def helm_in(directory: Path) -> Iterator[None]:
    """Work in this directory with Helm on the PATH, as the other functions require."""
    with contextlib.chdir(directory), pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(TOP))
        if not shutil.which("helm"):
            built = component_programs.build("helm", helm="helm.sh/helm/v4/cmd/helm")
            patch.setenv("PATH", str(built), prepend=os.pathsep)
        yield


def write_chart(template: str, values: str = "", name: str = "shop") -> None:
    Path(name, "templates").mkdir(parents=True, exist_ok=True)
    Path(name, "Chart.yaml").write_text(f"apiVersion: v2\nname: {name}\nversion: 1.0.0\n")
    Path(name, "values.yaml").write_text(values)
    Path(name, "templates/all.yaml").write_text(template)


def imported(name: str = "shop", **options: Any) -> Imported:
    return import_chart(ImportOptions(name, replace=True, **options))


def head(name: object, kind: str = "Thing") -> str:
    version = "example.org/v1" if kind == "Thing" else "v1"
    meta = f'{{name: "{name}", namespace: {{{{ .Release.Namespace }}}} }}'
    return f"---\napiVersion: {version}\nkind: {kind}\nmetadata: {meta}\n"


def give(cp: Machine, name: str, chart: Path, values: Mapping[str, Any], *options: str) -> None:
    """Import a chart on the test host, and copy the addon to the machine."""
    Path("values.yaml").write_text(yaml_text.dump(values))
    command = (sys.executable, "-m", "kubeboot", "addon", "import", chart, "--name", name, "--replace")
    subprocess.run((*command, "--values", "values.yaml", *options), check=True)
    addons.copy_files(cp, Path("addons", name))


def give_template(cp: Machine, place: Path, name: str, template: str, *options: str) -> None:
    with helm_in(place):
        write_chart(template, "{limit: 1000000, password: initial}", name)
        addons.copy_files(cp, imported(name, options=options).directory)


def enable(cp: Machine, name: str, *options: str) -> int:
    """Enable an imported addon, and return the number of changed objects."""
    return int(addons.enable(cp, name, "--templates", "/root/addons", *options)["changed"])


def import_large(count: int, keys: int, length: int) -> tuple[int, float, float]:
    """Import a generated chart, and return the exit code, the processor seconds and the peak megabytes."""
    data = f'{{{{ range until {keys} }}}}\n  k{{{{ . }}}}: {{{{ repeat {length} "a" }}}}{{{{ end }}}}\n'
    start = head("c{{ . }}", "ConfigMap").replace(".Release", "$.Release")
    write_chart(f"{{{{ range until {count} }}}}\n{start}data:{data}{{{{ end }}}}")
    with subprocess.Popen((sys.executable, "-m", "kubeboot", "addon", "import", "shop")) as process:
        _, status, usage = os.wait4(process.pid, 0)
    return os.waitstatus_to_exitcode(status), usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6
