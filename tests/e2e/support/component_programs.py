"""Programs that only long tests need, built on demand from a directory of vagrant/components."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path

from lablib import build_go, build_source, cache, lock, tools

from tests.e2e.support.harness import TOP

COMPONENTS = TOP / "vagrant/components"


def build(directory: str, **packages: str) -> Path:
    """Build and cache programs, and return their directory. `packages` maps names to Go packages."""
    return build_with(directory, packages, (), {})


def build_with(
    directory: str, packages: Mapping[str, str], tags: tuple[str, ...], variables: Mapping[str, str]
) -> Path:
    """Build like `build`, with these build tags and these values for the linker's `-X`."""
    locked, home = lock.load(), COMPONENTS / directory
    toolchain = locked.data["toolchain"]
    files = sorted(each for each in home.rglob("*") if each.is_file())

    def make(target: Path) -> None:
        recipes = {
            name: lock.GoRecipe(home, each, toolchain, tags, variables) for name, each in packages.items()
        }
        wanted = [lock.Executable(name, locked.kubernetes, "", recipe) for name, recipe in recipes.items()]
        build_source.build(wanted, locked.arch, target)

    key = cache.key_of(locked.arch, toolchain, *sorted(packages), *files, *tags, *variables.items())
    return cache.cached(directory, key, make)


def build_tests(directory: str, package: str) -> Path:
    """Build and cache the test binary of a Go package, and return its path."""
    locked, home, name = lock.load(), COMPONENTS / directory, package.rpartition("/")[2]
    recipe = lock.GoRecipe(home, package, locked.data["toolchain"])

    def make(target: Path) -> None:
        go, _, *options = build_source.go_command(build_go.command(), recipe, [package], target)
        tools.run(
            [go, "test", "-c", "-vet=off", *options],
            cwd=home,
            env=build_source.go_environment(recipe, locked.arch),
        )

    key = cache.key_of(locked.arch, recipe.toolchain, home / "go.mod", home / "go.sum")
    return cache.cached(name, key, make) / f"{name}.test"


def module_files(directory: str, module: str) -> Path:
    """Return the unmodified upstream source directory of a module in this directory's go.mod."""
    locked = lock.load()
    command = [build_go.command(), "mod", "download", "-json", module]
    environment = {"GOTOOLCHAIN": locked.data["toolchain"], "GOFLAGS": "", "GOWORK": "off"}
    found = tools.run(command, cwd=COMPONENTS / directory, env=environment)
    return Path(json.loads(found)["Dir"])
