"""Builds executables from source: Go packages from pinned modules, and one C file.

All packages of one directory in components/ are built by one command, so shared code is compiled once and Go
keeps every core busy. Go also caches what it has compiled, so an interrupted build resumes.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from lablib import build_cross, build_go, lock, progress, tools

_TAGS = ("netgo", "osusergo")
"""These tags have no effect without cgo. They let builds with and without cgo share compiled packages."""
_FLAGS = ("-trimpath", "-mod=readonly", "-gcflags=all=-dwarf=false")
"""The linker drops debug information, so the compiler need not spend time on it."""
_TESTS = shutil.ignore_patterns("*_test.go", "testdata")
_HUGE_PAGES = Path("/sys/kernel/mm/transparent_hugepage/enabled")
_STATIC = "-linkmode external -extldflags -static"
_LIST = '{{.Stale}} {{.ImportPath}} {{.Name}} {{len .Deps}} {{.Dir}} {{join .GoFiles " "}}'
_DEPENDENCY = 320
"""Reading one dependency of a package takes as long as compiling this many bytes of source."""
_LINKING = 2_500_000
"""Linking an executable takes as long as compiling this many bytes of source."""
_BYTES_PER_SECOND = 400_000
"""The compile speed of one core. It is used only for the first estimate of the remaining time."""


def build(together: Sequence[lock.Executable], arch: str, target: Path) -> None:
    """Build one executable, or all that share a go.mod, into `target`, each under its own name."""
    recipes = {each.name: each.recipe for each in together if isinstance(each.recipe, lock.GoRecipe)}
    if recipes:
        _compile_go(recipes, arch, target)
    for each in together:
        if isinstance(each.recipe, lock.Source):
            _compile_c(each.version, lock.HERE / each.recipe.file, arch, target / each.name)


def _compile_go(recipes: Mapping[str, lock.GoRecipe], arch: str, target: Path) -> None:
    recipe = next(iter(recipes.values()))
    go, environment = build_go.command(), go_environment(recipe, arch)
    if recipe.static_c:
        environment |= build_cross.cgo_environment(arch)
    packages = [each.package for each in recipes.values()]
    with tempfile.TemporaryDirectory(dir=target) as made, tempfile.TemporaryDirectory() as copy:
        shutil.copytree(recipe.directory, copy, dirs_exist_ok=True)
        for patch in recipe.without:
            Path(copy, lock.PATCHES, patch).unlink()
        _patch(go, Path(copy), environment)
        compilation = _Compilation(_listed(go, recipe, packages, Path(copy), environment))
        command = go_command(go, recipe, packages, Path(made))
        try:
            with _huge_pages():
                tools.watch(command, compilation.see, cwd=Path(copy), env=environment)
        finally:
            progress.move("")  # Clear the status line, so that an error starts on a new line.
        for name, each in recipes.items():
            Path(made, _file_of(each.package)).rename(target / name)


def go_command(go: str, recipe: lock.GoRecipe, packages: Sequence[str], target: Path) -> list[str]:
    """Return the `go build` command. Its output does not depend on the build machine."""
    variables = [f"-X {name}={value}" for name, value in sorted(recipe.variables.items())]
    ldflags = " ".join(["-s", "-w", "-buildid=", *([_STATIC] if recipe.static_c else []), *variables])
    flags = [*_FLAGS, "-buildvcs=false", _tags(recipe)]
    return [go, "build", "-v", *flags, "-ldflags", ldflags, "-o", f"{target}/", *packages]


@contextlib.contextmanager
def _huge_pages() -> Iterator[None]:
    """Temporarily set transparent huge pages to `always`, which saves another quarter of the build time.

    Only root can change the setting. The Go compiler does not request huge pages itself.
    """
    chosen = re.search(r"\[(\w+)\]", _HUGE_PAGES.read_text()) if os.access(_HUGE_PAGES, os.W_OK) else None
    if chosen is None:
        yield
        return
    _HUGE_PAGES.write_text("always")
    try:
        yield
    finally:
        _HUGE_PAGES.write_text(chosen[1])


def _tags(recipe: lock.GoRecipe) -> str:
    return f"-tags={','.join((*_TAGS, *recipe.tags))}"


def go_environment(recipe: lock.GoRecipe, arch: str) -> dict[str, str]:
    """Return variables that override the user's Go settings and tune the garbage collector.

    The tuning saves a quarter of the compile time.
    """
    fixed = {"GOTOOLCHAIN": recipe.toolchain, "GOFLAGS": "", "GOWORK": "off", "GOOS": "linux", "GOARCH": arch}
    memory = os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // (os.cpu_count() or 1) // 2
    collection = {"GOGC": "off", "GOMEMLIMIT": str(memory)}
    return fixed | collection | {"CGO_ENABLED": "1" if recipe.static_c else "0"}


class _Compilation:
    """Tracks the progress of `go build -v`, which prints each package as it starts to compile it."""

    def __init__(self, sizes: Mapping[str, int]) -> None:
        self._left = dict(sizes)
        self._all, self._done = sum(sizes.values()) or 1, 0
        self._began = time.monotonic()

    def see(self, line: str) -> bool:
        """Process a line of Go's output, and return whether it is a package name."""
        if line not in self._left:
            return False
        self._done += self._left.pop(line)
        left = progress.minutes(self._seconds_left())
        progress.move(f"compiling: {self._done / self._all:4.0%}, about {left} left ({line})")
        return True

    def _seconds_left(self) -> float:
        left, passed = self._all - self._done, time.monotonic() - self._began
        if self._done > 0.05 * self._all:
            return passed * left / self._done
        return left / _BYTES_PER_SECOND / (os.cpu_count() or 1)


def _listed(
    go: str, recipe: lock.GoRecipe, packages: Sequence[str], directory: Path, environment: Mapping[str, str]
) -> Mapping[str, int]:
    """Download the sources, and return the packages to compile with their cost in bytes of source."""
    fetched = 0

    def see(line: str) -> bool:
        nonlocal fetched
        if not line.startswith("go: downloading"):
            return False
        fetched += 1
        progress.move(f"fetching sources: {fetched} modules ({line.split()[2]})")
        return True

    command = [go, "list", "-deps", *_FLAGS, _tags(recipe), "-f", _LIST, *packages]
    sizes = {}
    for line in tools.watch(command, see, cwd=directory, env=environment).splitlines():
        stale, package, name, dependencies, home, *files = line.split(" ")
        if stale == "true":
            size = sum(Path(home, file).stat().st_size for file in files if file)
            sizes[package] = size + int(dependencies) * _DEPENDENCY + (_LINKING if name == "main" else 0)
    return sizes


def _patch(go: str, directory: Path, environment: Mapping[str, str]) -> None:
    """Replace each module that has a patch with a patched copy."""
    patches = directory / lock.PATCHES
    for change in sorted(each for each in patches.rglob("*") if each.is_file()):
        module = str(change.relative_to(patches).with_suffix("")).partition("+")[0]
        copy = directory / "patched" / module
        if not copy.exists():
            found = tools.run([go, "mod", "download", "-json", module], cwd=directory, env=environment)
            shutil.copytree(json.loads(found)["Dir"], copy, ignore=_TESTS, copy_function=shutil.copyfile)
        if change.suffix == ".removed":
            for name in change.read_text().split():
                (copy / name).unlink()
        else:
            tools.run(["patch", "--strip=1", "--fuzz=0", f"--input={change}"], cwd=copy)
        tools.run(
            [go, "mod", "edit", f"-replace={module}=./patched/{module}"], cwd=directory, env=environment
        )


def _file_of(package: str) -> str:
    """Return the file name that `go build -o DIRECTORY/` gives a package's executable."""
    *_, above, last = ("", *package.split("/"))
    return above if last[:1] == "v" and last[1:].isdecimal() else last


def _compile_c(version: str, file: Path, arch: str, target: Path) -> None:
    compiler = build_cross.compiler(arch)
    # Before version 14, GCC knows only a draft of C23. Debian 12 has version 12.
    standard = "c23" if int(tools.run([compiler, "-dumpversion"]).partition(".")[0]) >= 14 else "c2x"
    flags = [f"-std={standard}", "-Os", "-Wall", "-Werror", "-static", "-s", f'-DVERSION="{version}"']
    tools.run([compiler, *flags, "-o", str(target), str(file)])
