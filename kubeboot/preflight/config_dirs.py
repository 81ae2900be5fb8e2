"""Reads configuration directories as systemd does, and lists existing, enabled and masked units."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from kubeboot.preflight.model import PreflightContext

ADMIN_UNIT_DIR = "/etc/systemd/system"
"""The administrator's units, which override all others."""
UNIT_DIRS = (
    ADMIN_UNIT_DIR,
    "/run/systemd/system",
    "/usr/local/lib/systemd/system",
    "/usr/lib/systemd/system",
    "/lib/systemd/system",
)
MANAGER_CONFIG_DIRS = (
    "/etc/systemd/system.conf.d",
    "/run/systemd/system.conf.d",
    "/usr/local/lib/systemd/system.conf.d",
    "/usr/lib/systemd/system.conf.d",
)


def read_config_files(
    context: PreflightContext, directories: Iterable[str], suffix: str = ".conf"
) -> Iterator[tuple[str, str]]:
    """Yield each file's path and content. A file hides files of the same name in later directories."""
    paths: dict[str, str] = {}
    for directory, names in context.listings(directories).items():
        for name in names:
            if name.endswith(suffix):
                paths.setdefault(name, f"{directory}/{name}")
    yield from context.texts(paths.values()).items()


def read_manager_config(context: PreflightContext) -> Iterator[tuple[str, str]]:
    """Yield the path and content of systemd's configuration files. Later files override earlier ones."""
    yield "/etc/systemd/system.conf", context.text("/etc/systemd/system.conf")
    yield from sorted(
        read_config_files(context, MANAGER_CONFIG_DIRS), key=lambda pair: pair[0].rpartition("/")[2]
    )


def list_units(context: PreflightContext) -> frozenset[str]:
    """Return the names of all unit files."""
    return frozenset(name for names in context.listings(UNIT_DIRS).values() for name in names)


def masked_units(context: PreflightContext, names: Iterable[str]) -> frozenset[str]:
    """Return the units among `names` that are masked."""
    stats = context.stats(f"{ADMIN_UNIT_DIR}/{name}" for name in names)
    return frozenset(
        path.rpartition("/")[2] for path, stat in stats.items() if stat and stat.target == "/dev/null"
    )


def enabled_units(context: PreflightContext) -> frozenset[str]:
    """Return the units that start at boot, because they are enabled and not masked."""
    directories = [
        name for name in context.host.listdir(ADMIN_UNIT_DIR) if name.endswith((".wants", ".requires"))
    ]
    listings = context.listings(f"{ADMIN_UNIT_DIR}/{directory}" for directory in directories)
    names = frozenset(name for names in listings.values() for name in names)
    return names - masked_units(context, names)
