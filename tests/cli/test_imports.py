"""A command imports little, and lazy imports survive threads and an update of kubeboot."""

from __future__ import annotations

import base64
import contextlib
import json
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kubeboot.base import yaml_text
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects import configmaps
from tests.fakes import tls
from tests.runner import TOP

needs_lazy_imports = pytest.mark.skipif(sys.version_info < (3, 15), reason="it has no lazy imports")

ENABLE = "from kubeboot.cli import lazy_dataclasses as a, lazy_imports as b; a.enable(); b.enable()"
RUN = """
import atexit, sys
atexit.register(lambda: print(*sys.modules, file=sys.stderr))
from kubeboot.cli import main
main.run()
"""
LIST_MODULES = """
import importlib, pathlib
paths = (path.with_suffix("") for path in sorted(pathlib.Path("kubeboot").rglob("*.py")))
skipped = ("__init__", "__main__", "ansible_lookup")
names = [".".join(path.parts) for path in paths if path.name not in skipped]
"""
DESCRIBE_CLASSES = """
import dataclasses, pydantic
for name in names:
    for each in list(vars(importlib.import_module(name)).values()):
        if not isinstance(each, type) or each.__module__ != name:
            continue
        if dataclasses.is_dataclass(each):
            print(each, [(field.name, field.kw_only) for field in dataclasses.fields(each)])
        elif issubclass(each, pydantic.BaseModel):
            print(each.model_json_schema())
"""
IN_THREADS = """
import concurrent.futures, random, sys
sys.setswitchinterval(1e-5)
orders = [random.Random(seed).sample(names, len(names)) for seed in range(8)]
with concurrent.futures.ThreadPoolExecutor(len(orders)) as pool:
    list(pool.map(lambda order: list(b.resolve(order)), orders))
"""
AFTER_UPDATE = """
import shutil
from kubeboot.base import installation
installation.hold()
shutil.rmtree("templates")
for path in pathlib.Path("kubeboot").rglob("*.*"):
    path.write_text("raise SystemExit('this is the next version')")
from kubeboot.base import templating
from kubeboot.artifacts import releases
from kubeboot.config import addons, component_schema
from kubeboot.host import commands
assert "metrics-server" in addons.shipped() and releases.shipped_lock() and component_schema.for_minor(37)
assert commands.probe().stdin.startswith(b"# Prints") and "reboot" in templating.read("os/reboot-reasons.sh")
"""


def python(*code: str, argv: tuple[str, ...] = (), cwd: Path = TOP) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        (sys.executable, "-c", "\n".join(code), *argv), cwd=cwd, capture_output=True, text=True
    )


def require_few(modules: list[str], own: int, absent: str) -> None:
    assert 0 < len([name for name in modules if name.startswith("kubeboot.")]) <= own
    assert {*absent.split()} & {*modules} == set()


def test_help_imports_few_modules() -> None:
    modules = python(RUN, argv=("--help",)).stderr.split()
    require_few(modules, 30, "yaml pydantic logging ssl")


@needs_lazy_imports
@pytest.mark.ssh
def test_status_with_a_kubeconfig_imports_few_modules(tmp_path: Path) -> None:
    settings = configmaps.kubeboot_config(ClusterSpec(), "192.0.2.1:6443")

    def answer(request: tls.Request) -> tls.Reply:
        if request.path.endswith(f"/{configmaps.KUBEBOOT}"):
            return tls.reply(settings)
        if request.path.startswith("/readyz"):
            return tls.Reply(body=b"ok")
        return (
            tls.reply({"metadata": {}, "items": []}) if "?" in request.path else tls.failure(404, "not found")
        )

    with tls.serving(answer) as server:
        authority = base64.b64encode(tls.authority().certificate).decode()
        config = {
            "clusters": [
                {"name": "a", "cluster": {"server": server.url, "certificate-authority-data": authority}}
            ],
            "users": [{"name": "a", "user": {"token": "a"}}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
            "current-context": "a",
        }
        (tmp_path / "config").write_text(yaml_text.dump(config))
        home = f"import os; os.environ['XDG_STATE_HOME'] = {str(tmp_path)!r}; os.geteuid = lambda: 1000"
        ran = python(home, RUN, argv=("status", "--kubeconfig", str(tmp_path / "config"), "-o", "json"))
    assert "coredns" in [part["name"] for part in json.loads(ran.stdout)["missing"]], ran.stderr
    require_few(ran.stderr.split(), 200, "paramiko cryptography rich kubeboot.fleet kubeboot.plans")


def test_join_imports_few_modules_without_lazy_imports() -> None:
    """A new machine has Python 3.11."""
    modules = python(
        "import sys, kubeboot.cli.commands.join, kubeboot.operations.setup.join; print(*sys.modules)"
    )
    require_few(modules.stdout.split(), 640, "paramiko rich pyrage kubeboot.fleet kubeboot.plans.etcd_plans")


def test_ssh_does_not_import_invoke_but_leaves_it_to_fabric() -> None:
    ran = python("import sys, kubeboot.host.ssh.host", "assert 'invoke' not in sys.modules", "import fabric")
    assert ran.stderr == ""


@needs_lazy_imports
@pytest.mark.slow
def test_threads_that_import_lazily_define_the_same_classes(capsys: pytest.CaptureFixture[str]) -> None:
    with contextlib.chdir(TOP):
        exec(LIST_MODULES + DESCRIBE_CLASSES, {})  # noqa: S102 - this process has imported them eagerly
    eager, lazy = capsys.readouterr(), python(ENABLE, LIST_MODULES, IN_THREADS, DESCRIBE_CLASSES)
    assert (eager.err, lazy.stderr) == ("", "")
    assert "ClusterSpec" in eager.out and lazy.stdout == eager.out


@pytest.mark.slow
def test_a_long_run_keeps_its_version_during_an_update(tmp_path: Path) -> None:
    for name in ("kubeboot", "templates"):
        shutil.copytree(TOP / name, tmp_path / name, ignore=shutil.ignore_patterns("__pycache__"))
    ran = python(ENABLE, LIST_MODULES, AFTER_UPDATE, cwd=tmp_path)
    assert (ran.returncode, ran.stderr) == (0, "")
