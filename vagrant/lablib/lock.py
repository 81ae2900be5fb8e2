"""The lab's lock (lab.lock.yaml) as typed values."""

from __future__ import annotations

import dataclasses
import platform
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import yaml

from lablib import cache

HERE = Path(__file__).parent.parent
COMPONENTS = HERE / "components"

_ARCHES = {"x86_64": "amd64", "aarch64": "arm64"}
_VERSION = re.compile(r"v?\d+\.\d+\.\d+(-\d+)?")


@dataclasses.dataclass(frozen=True)
class Upstream:
    """A release: the file's URL, the URL of its published sums, the member if the file is an archive."""

    url: str
    sums: str
    member: str = ""


@dataclasses.dataclass(frozen=True)
class Module:
    """Executables of one Go module: package by name. `static_c`: with C code, linked statically.

    `directory`: of components/, where its go.mod is; the module's own name unless it shares one.
    """

    version: str
    packages: Mapping[str, str]
    variables: Mapping[str, str] = dataclasses.field(default_factory=dict)
    tags: tuple[str, ...] = ()
    static_c: bool = False
    directory: str = ""
    upstream: Upstream | None = None


@dataclasses.dataclass(frozen=True)
class Source:
    """An executable from one C file."""

    version: str
    file: str


@dataclasses.dataclass(frozen=True)
class Wheel:
    """An executable that a Python package has in this file; `sums`: the package's sha256 by architecture."""

    version: str
    package: str
    file: str
    sums: Mapping[str, str]


@dataclasses.dataclass(frozen=True)
class Executable:
    """One executable and how it is made; `key` changes with anything that it is made from."""

    name: str
    version: str
    key: str
    recipe: GoRecipe | Source | Wheel


@dataclasses.dataclass(frozen=True)
class GoRecipe:
    """One package of a Go module, built in the directory of its go.mod with exactly this toolchain.

    Tags and variables are those of all packages there, which are built by one command.
    """

    directory: Path
    package: str
    toolchain: str
    tags: tuple[str, ...] = ()
    variables: Mapping[str, str] = dataclasses.field(default_factory=dict)
    static_c: bool = False
    upstream: Upstream | None = None


@dataclasses.dataclass(frozen=True)
class Debian:
    """Packages to unpack, and of which suites."""

    suites: tuple[str, ...]
    security: str
    packages: tuple[str, ...]


@dataclasses.dataclass(frozen=True)
class Layer:
    """Files of one image layer; the lock file says what each field means."""

    below: str = ""
    binaries: Mapping[str, str] = dataclasses.field(default_factory=dict)
    debian: tuple[str, ...] = ()
    concat: Mapping[str, str] = dataclasses.field(default_factory=dict)
    directories: Mapping[str, str] = dataclasses.field(default_factory=dict)
    links: Mapping[str, str] = dataclasses.field(default_factory=dict)
    text: Mapping[str, str] = dataclasses.field(default_factory=dict)
    scripts: Mapping[str, str] = dataclasses.field(default_factory=dict)
    owners: Mapping[str, str] = dataclasses.field(default_factory=dict)
    capabilities: Mapping[str, str] = dataclasses.field(default_factory=dict)
    applets: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class Image:
    """An image: the layer of its component's name on top, and how it is run."""

    name: str
    entrypoint: tuple[str, ...] = ()
    command: tuple[str, ...] = ()
    user: str = ""
    workdir: str = "/"
    path: str = ""
    stop_signal: str = ""
    ports: tuple[str, ...] = ()
    package: str = ""


@dataclasses.dataclass(frozen=True)
class Lock:
    """Everything that the bundle is made of. `data` is the file's content, for cache keys."""

    kubernetes: str
    arch: str
    executables: Mapping[str, Executable]
    debian: Debian
    binaries: Mapping[str, str]
    layers: Mapping[str, Layer]
    images: Mapping[str, Image]
    data: Mapping[str, Any]

    @property
    def in_bundle(self) -> frozenset[str]:
        """The executables that machines and images get; the others are built when somebody asks for them."""
        return frozenset(self.binaries).union(*(layer.binaries for layer in self.layers.values()))

    def chain(self, layer: str) -> tuple[str, ...]:
        """The layers of an image whose top layer this is, lowest first."""
        below = self.layers[layer].below
        return (*(self.chain(below) if below else ()), layer)


LOCK = HERE / "lab.lock.yaml"


def earlier_minors() -> tuple[str, ...]:
    """The minors from which clusters can be upgraded, the oldest first: `1.36`."""
    return tuple(yaml.load(LOCK.read_text(), Loader=yaml.CSafeLoader)["earlier"])


def load(path: Path = LOCK, arch: str = "", *, minor: str = "", etcd: str = "", addons: bool = False) -> Lock:
    """Read a lock for an architecture in Go's words (default: this machine's).

    `minor`: with an earlier minor of Kubernetes. `etcd`: and with this version of etcd, which has a directory
    of its own in components/. `addons`: with the images of addons.
    """
    arch = arch or _ARCHES.get(platform.machine(), platform.machine())
    data = yaml.load(path.read_text(), Loader=yaml.CSafeLoader)
    earlier = data.pop("earlier")
    if addons:
        more = yaml.load(path.with_name("addons.lock.yaml").read_text(), Loader=yaml.CSafeLoader)
        data |= {section: {**data.get(section, {}), **entries} for section, entries in more.items()}
    same: Mapping[str, Executable] = {}
    if minor:
        other_etcd = {data["modules"]["etcd"]["version"]: etcd} if etcd else {}
        data = _with_versions(data, {**earlier[minor], **other_etcd})
        same = load(path, arch, addons=addons).executables
    made = {each.name: each for each in (*_go(data, arch), *_c(data, arch), *_wheels(data, arch))}
    return Lock(
        kubernetes=data["kubernetes"],
        arch=arch,
        executables={
            name: same[name] if name in same and same[name].version == each.version else each
            for name, each in made.items()
        },
        debian=_made(Debian, data["debian"]),
        binaries=data["binaries"],
        layers={name: _made(Layer, fields) for name, fields in data["layers"].items()},
        images={name: _made(Image, fields) for name, fields in data["images"].items()},
        data=data,
    )


def _with_versions(value: Any, versions: Mapping[str, str]) -> Any:  # noqa: ANN401 - YAML's
    """The same data with other versions wherever one is named."""
    if isinstance(value, dict):
        return {key: _with_versions(inner, versions) for key, inner in value.items()}
    if isinstance(value, list):
        return [_with_versions(inner, versions) for inner in value]
    if not isinstance(value, str):
        return value
    if value in versions:
        return versions[value]
    return _VERSION.sub(lambda found: versions.get(found[0], found[0]), value)


def _directory(name: str, module: Module) -> Path:
    """Where a module's go.mod is: that of an earlier version has the version, or its minor, in its name."""
    number = module.version.removeprefix("v")
    earlier = (COMPONENTS / f"{name}-{each}" for each in (number, number.rpartition(".")[0]))
    return next(filter(Path.is_dir, earlier), COMPONENTS / (module.directory or name))


def _go(data: Mapping[str, Any], arch: str) -> list[Executable]:
    modules = {name: _made(Module, fields) for name, fields in data["modules"].items()}
    homes = {name: _directory(name, module) for name, module in modules.items()}
    found = []
    for name, module in modules.items():
        home = homes[name]
        together = [modules[each] for each in modules if homes[each] == home]
        tags = tuple(sorted({tag for each in together for tag in each.tags}))
        variables = {key: value for each in together for key, value in each.variables.items()}
        made_from = (arch, data["toolchain"], module.version, variables, tags, module.static_c)
        files = sorted(each for each in home.rglob("*") if each.is_file())
        for executable, package in module.packages.items():
            recipe = GoRecipe(
                home, package, data["toolchain"], tags, variables, module.static_c, module.upstream
            )
            key = cache.key_of(*made_from, package, *files)
            found.append(Executable(executable, module.version, key, recipe))
    return found


def _c(data: Mapping[str, Any], arch: str) -> list[Executable]:
    found = []
    for name, fields in data["sources"].items():
        source = _made(Source, fields)
        key = cache.key_of(arch, source.version, HERE / source.file)
        found.append(Executable(name, source.version, key, source))
    return found


def _wheels(data: Mapping[str, Any], arch: str) -> list[Executable]:
    found = []
    for name, fields in data.get("wheels", {}).items():
        wheel = _made(Wheel, fields)
        key = cache.key_of(wheel.file, wheel.sums[arch])
        found.append(Executable(name, wheel.version, key, wheel))
    return found


def _made(kind: type[Any], fields: Mapping[str, Any]) -> Any:  # noqa: ANN401 - callers know the kind
    """A dataclass from YAML: lists become tuples; a field that it does not know is a TypeError."""
    values = {key: tuple(value) if isinstance(value, list) else value for key, value in fields.items()}
    if "upstream" in fields:
        values["upstream"] = Upstream(**fields["upstream"])
    return kind(**values)
