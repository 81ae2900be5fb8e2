"""Cilium's chart and Helm. They are used on the computer where kubeboot runs, and installed nowhere.

In a release and in a bundle, a tool is a binary without an installation path. To pack them by hand, add these
to the `binaries` of a `bundle_writer.Contents`, with a Helm for the bundle's architecture:

    bundle_writer.Binary(tools.CHART, "1.20.5", "", bundle_writer.Blob.of(chart_archive))
    bundle_writer.Binary(tools.HELM, "v4.3.2", "", bundle_writer.Blob.of(helm_executable))
"""

from __future__ import annotations

import contextlib
import os
import platform
import shutil
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path

from kubeboot.artifacts import cache, http, lock, recorded, releases, sources
from kubeboot.artifacts.bundle import Bundle
from kubeboot.artifacts.download import ProgressCallbacks
from kubeboot.artifacts.http import invalid_artifact
from kubeboot.artifacts.mirrors import Mirrors
from kubeboot.artifacts.releases import Executable, Release
from kubeboot.artifacts.source import ReleaseSource, Storage
from kubeboot.artifacts.upstream import Upstream
from kubeboot.base import errors, system, timeouts
from kubeboot.config import cilium
from kubeboot.config.spec import Artifacts, ClusterSpec

CHART = "cilium-chart"
HELM = "helm"
_ANY_ARCH = releases.ARCHITECTURES[0]
_NOEXEC = getattr(os, "ST_NOEXEC", 0)  # only Linux has it
_ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
_INSTALL_HELM = "install Helm from https://helm.sh/docs/intro/install; only this computer needs it"
_refusals: list[errors.KubebootError] = []


def computer_arch() -> str:
    """Return this computer's architecture, by the name that Go and registries use."""
    return _ARCHITECTURES.get(platform.machine(), platform.machine())


def pinned_chart_version() -> str:
    """Return the version of Cilium's chart that this kubeboot pins."""
    return releases.pinned_tools()[CHART]


def available_chart_version(settings: Artifacts) -> str:
    """Return the chart's version for a new cluster: the pinned one, unless the source has only others."""
    try:
        return _available_version(settings, CHART, _ANY_ARCH)
    except errors.ConfigInvalid:  # reported later, when the source is opened
        return pinned_chart_version()


def needed(spec: ClusterSpec, arch: str) -> tuple[Executable, ...]:
    """Return the chart and Helm for this architecture, if the cluster's pod network needs them."""
    if spec.networking.traits.addon is None:
        return ()
    settings = spec.artifacts
    return (
        releases.find_tool(CHART, cilium.version(spec) or available_chart_version(settings), arch),
        releases.find_tool(HELM, _available_version(settings, HELM, arch), arch),
    )


@contextlib.contextmanager
def open_chart(
    settings: Artifacts, version: str, *, dry_run: bool, progress: ProgressCallbacks | None = None
) -> Iterator[Path]:
    """Yield a verified copy of the chart's archive. A dry run adds nothing to the cache or the lock file."""
    sources.require_paths(settings)
    chart = releases.find_tool(CHART, version.removeprefix("v"), _ANY_ARCH)
    if settings.is_offline and chart.version not in (held := _held_versions(settings, CHART, _ANY_ARCH)):
        raise _chart_not_held(settings, chart.version, held)
    with _private_directory(tempfile.gettempdir()) as directory:
        path = directory / chart.url.rpartition("/")[2]
        try:
            _copy(settings, chart, _ANY_ARCH, path, dry_run=dry_run, progress=progress)
        except http.Unavailable as error:
            if not error.is_missing or chart.version == pinned_chart_version():
                raise
            raise _no_such_chart(settings, chart, error) from None
        yield path


def find_helm() -> str | None:
    """Return the installed `helm`. sudo's PATH may lack /usr/local/bin, where Helm's installer puts it."""
    return shutil.which(HELM) or shutil.which(HELM, path=system.SEARCH_PATH)


def only_installed_helm(refusal: errors.KubebootError) -> contextlib.AbstractContextManager[None]:
    """Within the block, `open_helm` raises this error instead of taking a program from the source."""
    return timeouts.pushed(_refusals, refusal)


@contextlib.contextmanager
def open_helm(
    settings: Artifacts, *, dry_run: bool, progress: ProgressCallbacks | None = None
) -> Iterator[Path]:
    """Yield the `helm` that is installed on this computer, or else a verified copy from the source."""
    if installed := find_helm():
        yield Path(installed)
        return
    if _refusals:
        raise _refusals[-1]
    arch = computer_arch()
    if system.PLATFORM != "linux" or arch not in releases.ARCHITECTURES:
        raise _no_helm(f"kubeboot provides it only for Linux on {' and '.join(releases.ARCHITECTURES)}")
    sources.require_paths(settings)
    helm = releases.find_tool(HELM, _available_version(settings, HELM, arch), arch)
    if settings.is_offline and helm.version not in (held := _held_versions(settings, HELM, arch)):
        raise _no_helm(f"{_describe(settings)} has {f'no {helm.version}' if held else 'none'} for {arch}")
    with _private_directory(_place_for_programs()) as directory:
        _copy(settings, helm, arch, directory / HELM, dry_run=dry_run, progress=progress)
        (directory / HELM).chmod(0o700)
        yield directory / HELM


def _available_version(settings: Artifacts, name: str, arch: str) -> str:
    held, pinned = _held_versions(settings, name, arch), releases.pinned_tools()[name]
    return settings.versions.get(name) or (pinned if pinned in held or not held else held[0])


def _held_versions(settings: Artifacts, name: str, arch: str) -> tuple[str, ...]:
    """Return the versions that the source is limited to, the newest first. Upstream has no limit."""
    if (path := sources.bundle_file(settings)) is not None:
        bundle = Bundle(path)
        fits = name == CHART or bundle.catalog().arch == arch
        return tuple(tool.version for tool in bundle.tools() if tool.name == name and fits)
    if (root := settings.directory or settings.bundle) is not None:
        return recorded.tool_versions(name, arch, sources.open_directory(root, settings).contents())
    return recorded.tool_versions(name, arch, sources.user_lock(settings).read()) if settings.locked else ()


def _copy(
    settings: Artifacts,
    tool: Executable,
    arch: str,
    to: Path,
    *,
    dry_run: bool,
    progress: ProgressCallbacks | None,
) -> None:
    if (path := sources.bundle_file(settings)) is not None:
        bundle = sources.open_trusted(path, settings)
        held = next(each for each in bundle.tools() if (each.name, each.version) == (tool.name, tool.version))
        sources.require_locked_tool(path, held, arch, settings)
        _write(to, bundle.binary(held))
        return
    storage: Storage
    if (root := settings.directory or settings.bundle) is not None:
        storage = sources.open_directory(root, settings)
    else:
        used = _in_scratch(settings, tool, to.parent) if dry_run else settings
        ways = sources.upstream_settings(used, progress or ProgressCallbacks())
        storage = Upstream(ways, locked=settings.locked)
    with ReleaseSource(Release("", arch, (tool,), ()), storage) as stock:
        stock.verify()
        _write(to, stock.binary(stock.catalog().binary(tool.name)))


def _in_scratch(settings: Artifacts, tool: Executable, scratch: Path) -> Artifacts:
    """Return settings with a temporary cache and lock file, which start with what the real ones have."""
    own = cache.Cache(scratch / "cache")
    lock.UserLock(scratch / "lock.yaml").add(sources.user_lock(settings).read())
    if entry := sources.known_checksums(settings).files.get(tool.url):
        cached = cache.Cache(sources.cache_directory(settings)).path(entry.sha256)
        if os.access(cached, os.R_OK):
            own.path(entry.sha256).parent.mkdir(parents=True)
            own.path(entry.sha256).symlink_to(cached.absolute())
    return settings.model_copy(update={"cache_dir": str(own.root), "lock_file": str(scratch / "lock.yaml")})


def _write(path: Path, chunks: Iterable[bytes]) -> None:
    try:
        with path.open("wb") as file:
            file.writelines(chunks)
    except OSError as error:
        raise invalid_artifact(
            f"{path} cannot be written: {error.strerror}", "set TMPDIR to a directory with free space"
        ) from None


@contextlib.contextmanager
def _private_directory(parent: str) -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="kubeboot-tool-", dir=parent) as directory:
        yield Path(directory)


def _place_for_programs() -> str:
    """Return a writable directory from which programs can run. Hardened systems mount /tmp with noexec."""
    places = (tempfile.gettempdir(), "/var/tmp", os.environ.get("HOME", "/root"))  # noqa: S108
    for place in places:
        if os.access(place, os.W_OK | os.X_OK) and not os.statvfs(place).f_flag & _NOEXEC:
            return place
    raise _no_helm(
        f"{', '.join(dict.fromkeys(places))} are read-only or mounted with noexec",
        f"set TMPDIR to a directory from which programs can run, or {_INSTALL_HELM}",
    )


def _describe(settings: Artifacts) -> str:
    path = sources.bundle_file(settings)
    return f"bundle {path}" if path else f"directory {settings.directory or settings.bundle}"


def _no_helm(why: str, hint: str = _INSTALL_HELM) -> errors.ConfigInvalid:
    return invalid_artifact(f"Cilium's chart requires `helm`, which is not installed here, and {why}", hint)


def _chart_not_held(settings: Artifacts, version: str, held: tuple[str, ...]) -> errors.ConfigInvalid:
    command = "bundle create" if sources.bundle_file(settings) else "artifacts pull --to DIRECTORY"
    hint = f"on a computer with internet access, run `kubeboot {command} --pod-network cilium --config FILE`"
    if version != pinned_chart_version():
        hint += f", with addons.cilium.version set to {version} in FILE"
    has = f"has Cilium's chart {' and '.join(held)}" if held else "does not have Cilium's chart"
    return invalid_artifact(f"{_describe(settings)} {has}, but version {version} is needed", hint)


def _no_such_chart(settings: Artifacts, chart: Executable, error: http.Unavailable) -> errors.ConfigInvalid:
    is_mirrored = Mirrors(settings.mirrors).urls(chart.url) != (chart.url,)
    return errors.ConfigInvalid(
        f"addons.cilium.version: {'your mirror of ' if is_mirrored else ''}Cilium's chart repository has no"
        f" version {chart.version}",
        hint=f"set it to a version that is listed there, such as {pinned_chart_version()}",
        reason=http.REASON,
        output=error.message,
    )
