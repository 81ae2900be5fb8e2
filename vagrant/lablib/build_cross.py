"""C code for another architecture: Debian's cross compiler, and that architecture's libseccomp."""

from __future__ import annotations

from lablib import build_debian, cache, lock, tools

_SECCOMP = lock.Debian(("bookworm",), "bookworm-security", ("libseccomp-dev",))


def compiler(arch: str) -> str:
    """The C compiler for an architecture; a missing cross compiler is installed."""
    if arch == lock.own_arch():
        return "gcc"
    triplet = lock.TRIPLETS[arch]
    if not (tools.find(f"{triplet}-gcc") and tools.find(f"/usr/{triplet}/lib/libc.a")):
        tools.install(f"gcc-{triplet.replace('_', '-')}", f"libc6-dev-{arch}-cross")
    return f"{triplet}-gcc"


def cgo_environment(arch: str) -> dict[str, str]:
    """The variables with which cgo finds both; none for this computer's own architecture."""
    if arch == lock.own_arch():
        return {}
    key = cache.key_of(_SECCOMP.suites, _SECCOMP.packages, arch)
    made = cache.cached("libseccomp", key, lambda target: build_debian.unpack(_SECCOMP, arch, target))
    root = made / build_debian.ROOT
    return {
        "CC": compiler(arch),
        "PKG_CONFIG_SYSROOT_DIR": str(root),
        "PKG_CONFIG_LIBDIR": str(root / "usr/lib" / lock.TRIPLETS[arch] / "pkgconfig"),
    }
