"""The release packages: built from this checkout, installed in a clean environment, and run."""

from __future__ import annotations

import ast
import io
import json
import os
import shutil
import stat
import subprocess
import sys
import sysconfig
import tarfile
import textwrap
import tomllib
import venv
import zipfile
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

import click
import pytest
from packagelib import command_tree, main, manpage, pyz, sbom, unpack, wheels
from packaging.utils import canonicalize_name

import kubeboot
from kubeboot.base import errors
from kubeboot.cli import app
from tests.every import every
from tests.pyz_support import THIS, pack, wheel

pytestmark = pytest.mark.slow

TOP = Path(__file__).parents[1]


def _build(tree: Path, to: Path) -> dict[str, Path]:
    command = (sys.executable, "-m", "hatchling", "build", "-d", str(to))
    subprocess.run(command, cwd=tree, check=True, capture_output=True)
    return {path.suffix: path for path in to.iterdir()}


@pytest.fixture(scope="module")
def built(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Build the wheel and the sdist of this checkout, and return their paths by suffix."""
    return _build(TOP, tmp_path_factory.mktemp("dist"))


def test_the_sdist_builds_an_identical_wheel(built: dict[str, Path], tmp_path: Path) -> None:
    with tarfile.open(built[".gz"]) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # none in Debian 12's Python
        archive.extractall(tmp_path)  # noqa: S202 - our own
    (tree,) = tmp_path.iterdir()
    again = _build(tree, tmp_path / "again")
    assert again[".whl"].read_bytes() == built[".whl"].read_bytes()
    assert again[".gz"].read_bytes() == built[".gz"].read_bytes()


def test_the_wheel_has_compiled_templates(built: dict[str, Path]) -> None:
    with zipfile.ZipFile(built[".whl"]) as archive:
        names = archive.namelist()
    sources = [name for name in names if name.endswith(".j2") and "/addons/" not in name]
    assert sum(name.startswith("kubeboot/compiled_templates/") for name in names) == len(sources)


def test_the_project_and_the_program_have_the_same_version() -> None:
    assert tomllib.loads((TOP / "pyproject.toml").read_text())["project"]["version"] == kubeboot.__version__


def _new_key(path: Path) -> Path:
    subprocess.run(("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", path), check=True)
    return path


def _is_signed_by(sums: Path, key: Path) -> bool:
    signers = key.with_name("allowed_signers")
    signers.write_text(f"release {key.with_suffix('.pub').read_text()}")
    who = ("-f", signers, "-I", "release", "-n", "kubeboot-release")
    command = ("ssh-keygen", "-Y", "verify", *who, "-s", f"{sums}.sig")
    return subprocess.run(command, input=sums.read_bytes(), capture_output=True).returncode == 0


@pytest.mark.needs("linux", "ssh-keygen")
def test_the_checksums_are_signed(tmp_path: Path) -> None:
    dist, key = tmp_path / "dist", _new_key(tmp_path / "key")
    dist.mkdir()
    (dist / "kubeboot.pyz").write_text("content")
    sums = main.write_sums(dist)
    with pytest.raises(SystemExit, match="could not sign"):
        main.sign(sums, dist / "kubeboot.pyz")
    main.sign(sums, key)
    subprocess.run(("sha256sum", "--check", "--quiet", sums), cwd=dist, check=True)
    assert _is_signed_by(sums, key)
    assert not _is_signed_by(sums, _new_key(tmp_path / "other"))
    sums.write_text(sums.read_text().replace("pyz", "pyc"))
    assert not _is_signed_by(sums, key)


def test_a_component_without_a_licence_stops_the_build() -> None:
    known = {"name": "kubeboot", "licenses": [{"license": {"id": "Apache-2.0"}}]}
    with pytest.raises(SystemExit, match=r"no licence for unknown$"):
        sbom.require_licences({"metadata": {"component": known}, "components": [known, {"name": "unknown"}]})


@pytest.mark.skipif(
    not os.environ.get("KUBEBOOT_TEST_RELEASE"), reason="downloads wheels: set KUBEBOOT_TEST_RELEASE=1"
)
def test_two_releases_built_in_different_directories_are_identical(tmp_path: Path) -> None:
    key, releases = _new_key(tmp_path / "key"), []
    for tree, umask in ((tmp_path / "one", 0o022), (tmp_path / "an other" / "tree", 0o077)):
        shutil.copytree(TOP, tree, ignore=shutil.ignore_patterns(".git", "dist"), copy_function=shutil.copy)
        subprocess.run((tree / ".ci/package", "--sign-key", "key"), cwd=tmp_path, umask=umask, check=True)
        assert _is_signed_by(tree / "dist/SHA256SUMS", key)
        subprocess.run(("sha256sum", "--check", "--quiet", "SHA256SUMS"), cwd=tree / "dist", check=True)
        releases.append((tree / "dist/SHA256SUMS").read_text())
    assert releases[0] == releases[1]
    assert "kubeboot.cdx.json" in releases[0]
    components = json.loads((tree / "dist/kubeboot.cdx.json").read_text())["components"]
    lock = (TOP / "requirements.lock").read_text()
    pins = {entry.split()[0] for t in wheels.TARGETS for entry in wheels.requirements(lock, t).values()}
    assert {f"{canonicalize_name(each['name'])}=={each['version']}" for each in components} == pins


@pytest.fixture(scope="module")
def installed(built: dict[str, Path], tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a venv with the wheel. It uses this environment's dependencies, so no network is needed."""
    home = tmp_path_factory.mktemp("venv")
    venv.create(home, symlinks=True)
    (site,) = home.glob("lib/python3*/site-packages")
    with zipfile.ZipFile(built[".whl"]) as wheel:  # all that an installer does with a wheel without .data
        wheel.extractall(site)  # noqa: S202 - our own wheel
    (site / "lent.pth").write_text(sysconfig.get_path("purelib") + "\n")
    return home


def _run(*argv: str, env: dict[str, str] | None = None) -> str:
    """Run a command outside the checkout, and return its stdout and stderr."""
    ended = subprocess.run(
        argv, cwd="/", env={"PATH": "/usr/bin:/bin", **(env or {})}, capture_output=True, text=True
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout + ended.stderr


DRIVE = """
import sys
from kubeboot.host import api; from kubeboot.host import local
assert "site-packages" in api.__file__, api.__file__
local.LocalView.unit = lambda self, name: api.Unit(name)  # there is no systemd where tests run
sys.argv[1:] = ["init", "--dry-run", "-v", "--ignore-preflight-errors", "all", "--node-name", "cp-1"]
from kubeboot.cli.main import run
run()
"""


@pytest.mark.needs("linux", "ip", "route")
def test_the_wheel_has_its_templates_its_probe_and_its_lock(installed: Path) -> None:
    plan = _run(str(installed / "bin/python"), "-c", textwrap.dedent(DRIVE))
    assert "dry run: " in plan
    for shown in ("etcd/manifest", "load-balancer/config", "kubelet/unit", "runtime/binary-containerd"):
        assert shown in plan
    assert "option allbackups" in plan, "the diff of haproxy.cfg"


def test_the_wheel_installs_the_command(installed: Path) -> None:
    start = "import sys; from importlib import metadata; sys.argv[1:] = ['--version']; "
    start += "[found.load()() for found in metadata.entry_points(group='console_scripts', name='kubeboot')]"
    assert _run(str(installed / "bin/python"), "-c", start) == f"kubeboot {kubeboot.__version__}\n"


RUN = "import sys\ndef run():\n    import native\n    print('ran', native.WHAT, native.TAG, sys.path[0])\n"
TARGETS = (wheels.Target(THIS.minor, "other"), THIS, wheels.Target(99, THIS.machine))


@pytest.fixture
def packed(tmp_path: Path) -> Path:
    """Return a small kubeboot.pyz with a universal wheel, one for this Python, and some for others."""
    return _packed(tmp_path, "first")


def _packed(where: Path, what: str) -> Path:
    return pack(where / f"{what}.pyz", RUN, TARGETS, what)


def _start(file: Path, cache: Path) -> str:
    return _run(sys.executable, str(file), env={"KUBEBOOT_CACHE": str(cache)})


def _dirs(cache: Path) -> list[Path]:
    return [path for path in (cache / "pyz").iterdir() if path.is_dir()]


def test_the_pyz_unpacks_once_into_a_private_directory_and_runs(packed: Path, tmp_path: Path) -> None:
    cache = tmp_path / "cache"
    first = _start(packed, cache)
    (place,) = _dirs(cache)
    assert first == f"ran first {THIS.tag} {place}\n"
    assert stat.S_IMODE((cache / "pyz").stat().st_mode) == 0o700
    made = place.stat().st_ino
    assert _start(packed, cache) == first
    assert place.stat().st_ino == made


def test_the_pyz_build_is_reproducible(packed: Path, tmp_path: Path) -> None:
    before = packed.read_bytes()
    packed.unlink()
    assert pack(packed, RUN, reversed(TARGETS), "first").read_bytes() == before
    with zipfile.ZipFile(packed) as archive:
        assert {entry.date_time[0] for entry in archive.infolist()} == {1980}


def test_another_version_removes_the_previous_one_unless_it_is_running(packed: Path, tmp_path: Path) -> None:
    cache = tmp_path / "cache"
    _start(packed, cache)
    (old,) = _dirs(cache)
    held = unpack._hold(str(old))
    assert held
    second, third = _packed(tmp_path, "second"), _packed(tmp_path, "third")
    assert "ran second" in _start(second, cache)
    assert old.exists(), "somebody runs from it"
    os.close(unpack._held.pop())
    assert "ran third" in _start(third, cache)
    (left,) = _dirs(cache)
    assert left != old


def test_leftovers_of_a_killed_run_are_removed(packed: Path, tmp_path: Path) -> None:
    cache = tmp_path / "cache"
    (cache / "pyz" / "new").mkdir(parents=True)
    (cache / "pyz").chmod(0o700)
    (cache / "pyz" / "new" / "native.py").write_text("WHAT = 'half'\n")
    assert "ran first" in _start(packed, cache)
    assert len(_dirs(cache)) == 1


@pytest.mark.parametrize("mode", [0o777, 0o1777, *([0o770] if os.geteuid() == 0 else [])])
def test_a_cache_directory_that_others_can_write_to_is_refused(
    packed: Path, tmp_path: Path, mode: int
) -> None:
    cache = tmp_path / "cache"
    cache.mkdir()
    cache.chmod(mode)
    with pytest.raises(AssertionError, match="only you can write to"):
        _start(packed, cache)
    (cache).chmod(0o700)
    (cache / "elsewhere").mkdir()
    (cache / "pyz").symlink_to(cache / "elsewhere")
    with pytest.raises(AssertionError, match="only you can write to"):
        _start(packed, cache)


def test_a_noexec_cache_directory_is_reported_before_anything_is_unpacked(tmp_path: Path) -> None:
    flags = mock.Mock(f_flag=os.ST_NOEXEC)
    with mock.patch.object(os, "statvfs", return_value=flags), pytest.raises(PermissionError, match="noexec"):
        unpack._private(str(tmp_path / "cache"))
    assert list((tmp_path / "cache" / "pyz").iterdir()) == []


def test_root_ignores_the_home_and_xdg_variables_of_a_user() -> None:
    user = {"HOME": "/home/eve", "XDG_CACHE_HOME": "/home/eve/cache"}
    assert unpack._home(user, 0) == "/var/cache/kubeboot"
    assert unpack._home(user, 1000) == "/home/eve/cache/kubeboot"
    assert unpack._home({**user, "KUBEBOOT_CACHE": "/srv/k"}, 0) == "/srv/k"


LOCK = """\
always==1 \\
    --hash=sha256:00
    # via kubeboot
native-part==1 ; platform_python_implementation != 'PyPy' \\
    --hash=sha256:01 \\
    --hash=sha256:02
backport==1 ; python_full_version < '3.12' \\
    --hash=sha256:03
browser==1 ; sys_platform == 'emscripten' \\
    --hash=sha256:04
"""


@every(
    ("tags", "fits"),
    [
        ("py2.py3-none-any", True),
        ("cp312-cp312-manylinux2014_x86_64.manylinux_2_17_x86_64", True),
        ("cp312-cp312-manylinux1_x86_64.manylinux_2_28_x86_64.manylinux_2_5_x86_64", True),
        ("cp39-abi3-manylinux2014_x86_64", True),
        ("cp313-abi3-manylinux2014_x86_64", False),
        ("cp311-cp311-manylinux2014_x86_64", False),
        ("cp312-cp312t-manylinux2014_x86_64", False),
        ("cp312-cp312-manylinux2014_aarch64", False),
        ("cp312-cp312-manylinux2014_i686", False),
        ("cp312-cp312-manylinux_2_34_x86_64", False),
        ("cp312-cp312-musllinux_1_2_x86_64", False),
    ],
)
def test_every_package_needs_a_compatible_wheel(tags: str, fits: bool) -> None:
    available = (Path("always-1-cp38-abi3-manylinux2014_x86_64.whl"), Path(f"native_part-1-{tags}.whl"))
    target = wheels.Target(12, "x86_64")
    if fits:
        assert wheels.choose(LOCK, available, target) == available
    else:
        with pytest.raises(SystemExit, match=r"no wheel for cpython-312-x86_64-linux-gnu of native-part$"):
            wheels.choose(LOCK, available, target)


def test_the_most_specific_wheel_of_a_package_is_chosen() -> None:
    tags = ("py3-none-any", "cp312-cp312-manylinux2014_x86_64", "cp39-abi3-manylinux2014_x86_64")
    available = [Path(f"one-1-{tag}.whl") for tag in tags]
    assert wheels.choose("one==1", available, wheels.Target(12, "x86_64")) == (available[1],)


def test_markers_are_evaluated_for_the_target() -> None:
    old, new = (wheels.requirements(LOCK, wheels.Target(minor, "aarch64")) for minor in (11, 12))
    assert (list(old), list(new)) == (["always", "native-part", "backport"], ["always", "native-part"])
    assert new["native-part"].split() == ["native-part==1", "--hash=sha256:01", "--hash=sha256:02"]


def test_a_wheel_with_a_data_directory_is_refused(tmp_path: Path) -> None:
    own = wheel(tmp_path, "kubeboot-1-py3-none-any.whl", {"kubeboot-1.data/purelib/x": ""})
    with pytest.raises(SystemExit, match="to be moved"):
        pyz.build(own, {THIS: ()}, tmp_path / "x.pyz")


def test_the_scripts_of_a_library_are_no_obstacle(tmp_path: Path) -> None:
    """jsonpointer has one, which kubeboot never runs."""
    pyz._check(wheel(tmp_path, "library-1-py3-none-any.whl", {"library-1.data/scripts/x": ""}))


def test_the_start_up_code_has_nothing_that_python_3_6_rejects(packed: Path) -> None:
    with zipfile.ZipFile(packed) as archive:
        sources = {name: archive.read(name) for name in archive.namelist() if name.endswith(".py")}
    assert "packagelib/hide_arguments.py" in sources
    for name, source in sources.items():
        assert b"__future__" not in source, name
        for node in ast.walk(ast.parse(source, feature_version=(3, 7))):
            annotation = getattr(node, "annotation", None) or getattr(node, "returns", None)
            assert annotation is None or isinstance(annotation, ast.Constant), name
            assert name != "__main__.py" or not (annotation or isinstance(node, ast.JoinedStr))


def _commands() -> Iterator[str]:
    root = click.Context(app.cli, info_name="kubeboot")
    yield from (ctx.command_path for ctx in command_tree.walk(root))


def test_the_man_page_has_every_command_and_every_option() -> None:
    page = manpage.page().replace(r"\-", "-")
    for command in _commands():
        assert f".SS {command} " in page
    assert {"kubeboot init", "kubeboot token create", "kubeboot support"} <= set(_commands())
    assert page.count(r"\fB--debug\fR") == 1
    assert r"\fB--dry-run\fR" in page
    assert ".SH EXIT STATUS" in page


def test_the_man_page_names_every_exit_code() -> None:
    kinds = [errors.KubebootError, *errors.KubebootError.__subclasses__()]
    assert {code for code, _ in manpage._EXIT} == {0, *(kind.exit_code for kind in kinds)}


def test_no_text_line_of_the_man_page_is_mistaken_for_a_roff_request() -> None:
    requests = (".TH ", ".SH ", ".SS ", ".TP", ".PP", ".nf", ".fi", ".RS 4", ".RE")
    for line in manpage.page().splitlines():
        assert not line.startswith(("'", ".")) or line.startswith(requests), line
    assert manpage._text(".profile -x\\n") == r"\&.profile \-x\en"


def test_the_wheel_contains_no_cache_and_no_secret(built: dict[str, Path]) -> None:
    with zipfile.ZipFile(io.BytesIO(built[".whl"].read_bytes())) as archive:
        names = archive.namelist()
    assert {"kubeboot/artifacts/lock.yaml", "kubeboot/host/probe.sh"} <= set(names)
    assert not [name for name in names if name.endswith((".pyc", ".key", ".orig", "~"))]
