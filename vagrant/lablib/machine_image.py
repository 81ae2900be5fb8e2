"""The machine image: a Debian root that boots systemd in a container and looks like a Vagrant box."""

from __future__ import annotations

import dataclasses
import os
import shlex
import time
from collections.abc import Mapping
from pathlib import Path

from kubeboot.base import errors
from lablib import build_debian, cache, debian_mirror, machine_host, machine_vm_arch, tools
from lablib.machine_host import as_root
from lablib.progress import say


@dataclasses.dataclass(frozen=True)
class Variant:
    """The extra packages, mmdebstrap options and apt sources of a Debian release."""

    packages: tuple[str, ...] = ()
    options: tuple[str, ...] = ()
    other_suites: tuple[str, ...] = ()


ANY_AGE = '--aptopt=Acquire::Check-Valid-Until "false"'
"""The package list of testing expires after a week, and a mirror's may be older. It must still be signed."""
_SYSTEMD_OF_TRIXIE = r"""
printf 'Package: src:systemd\nPin: release n=trixie\nPin-Priority: 1001\n' >"$1"/etc/apt/preferences.d/systemd
"""
"""Later versions of systemd do not boot on cgroup v1, which the host may use."""
_RUST_TOOLS = r"""
cd "$1"
for path in usr/lib/cargo/bin/coreutils/*; do
    tool=${path##*/}
    case $tool in cp | mv | rm) continue ;; esac
    [ ! -e "usr/bin/$tool" ] || ln -sf "/$path" "usr/bin/$tool"
done
ln -sf /usr/lib/cargo/bin/sudo usr/bin/sudo
"""
"""Use the Rust tools as Ubuntu 26.04 does, where cp, mv and rm are still the GNU versions."""
SUITES: Mapping[str, Variant] = {
    "bookworm": Variant(("usr-is-merged",), ("--hook-dir=/usr/share/mmdebstrap/hooks/merged-usr",)),
    "trixie": Variant(),
    "testing": Variant(
        ("rust-coreutils", "sudo-rs"),
        (ANY_AGE, f"--setup-hook={_SYSTEMD_OF_TRIXIE}", f"--customize-hook={_RUST_TOOLS}"),
        ("trixie",),
    ),
}
"""The releases that machines can run: Debian 12, Debian 13, and testing with the tools of Ubuntu 26.04."""
DEFAULT_SUITE = os.environ.get("KUBEBOOT_LAB_SUITE", "bookworm")
PACKAGES = (
    "systemd",
    "systemd-sysv",
    "dbus",
    "udev",
    "kmod",
    "mount",
    "procps",
    "iproute2",
    "iputils-ping",
    "openssh-server",
    "sudo",
    "ca-certificates",
    "curl",
    "python3",
    "iptables",
    "nftables",
    "conntrack",
    "ipset",
    "socat",
    "ethtool",
    "wireguard-go",
)
LEFT_OUT = ("doc", "man", "locale")
"""The subdirectories of /usr/share that are emptied."""
FILES = Path(__file__).parent.parent / "machine"
_PYTHON = "python"


def ensure(suite: str) -> str:
    """Return the name of the machine image in the local Docker, building the image if it is missing."""
    base = f"kubeboot-lab/debian:{base_key(suite, '')}"
    name = f"kubeboot-lab/machine:{cache.key_of(base, *sorted(FILES.iterdir()))}"
    if machine_host.succeeds(["docker", "image", "inspect", name]):
        return name
    with cache.exclusive(f"machine-image-{suite}"):
        if not machine_host.succeeds(["docker", "image", "inspect", base]):
            tools.run(["docker", "import", str(base_root(suite)), base])
        say(f"building the machine image from Debian {suite}")
        tools.run(["docker", "build", "--quiet", "--build-arg", f"BASE={base}", "--tag", name, str(FILES)])
    return name


def base_root(suite: str, arch: str = "") -> Path:
    """Return the cached tar archive of Debian with the packages that a machine starts with.

    `arch` is the Debian name of the architecture, if it differs from the host's.
    """
    made = cache.cached("machine", base_key(suite, arch), lambda into: _bootstrap(suite, arch, into))
    return made / "root.tar"


def python_version(suite: str) -> str:
    """Return the version of the machines' `python3`, such as "3.11"."""
    return base_root(suite).with_name(_PYTHON).read_text().strip().removeprefix("python")


def _bootstrap(suite: str, arch: str, into: Path) -> None:
    started = time.monotonic()
    duration = f"up to 20 min for emulated {arch}" if arch else "about 30 s"
    say(f"building the Debian {suite} base system (first run only, {duration})")
    variant = SUITES[suite]
    note_python = f'--customize-hook=readlink "$1"/usr/bin/python3 >{shlex.quote(str(into / _PYTHON))}'
    complete = Variant((*PACKAGES, *variant.packages), (*variant.options, note_python), variant.other_suites)
    install_debian(suite, complete, into / "root.tar", arch)
    say(f"built the Debian {suite} base system in {time.monotonic() - started:.0f} s")


def install_debian(suite: str, variant: Variant, target: Path, arch: str = "") -> None:
    """Install a minimal Debian with the variant's packages into a directory or a tar archive."""
    mirror = debian_mirror.archive(suite)
    left_out = " ".join(f'"$1"/usr/share/{each}/*' for each in LEFT_OUT)
    options = [
        "--variant=minbase",
        f"--keyring={build_debian.KEYRING}",
        *([f"--architectures={arch}", "--skip=check/qemu"] if arch else []),
        *variant.options,
        f"--include={','.join(variant.packages)}",
        f"--customize-hook=rm -rf {left_out}",
    ]
    sources = [f"deb {mirror} {each} main" for each in (suite, *variant.other_suites)]
    try:
        bootstrap = (*machine_vm_arch.emulating(arch), "mmdebstrap", *options)
        tools.run(as_root(*bootstrap, suite, str(target), *sources))
    except errors.KubebootError as error:
        raise errors.KubebootError(
            f"cannot install Debian from {mirror}: {error.message}",
            hint=f"set {debian_mirror.OVERRIDE} to use another mirror",
        ) from None


def base_key(suite: str, arch: str) -> str:
    """Return the cache key of a base system."""
    return cache.key_of(suite, arch, dataclasses.astuple(SUITES[suite]), PACKAGES, LEFT_OUT)
