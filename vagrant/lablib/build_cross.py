"""Cross-compilation of C code with Debian's cross compiler and the target architecture's libseccomp."""

from __future__ import annotations

from lablib import build_debian, cache, lock, tools

_SECCOMP = lock.Debian(("bookworm",), "bookworm-security", ("libseccomp-dev",))


def compiler(arch: str) -> str:
    """Return the C compiler for an architecture, installing the cross compiler if it is missing."""
    if arch == lock.own_arch():
        return "gcc"
    triplet = lock.TRIPLETS[arch]
    if not (tools.find(f"{triplet}-gcc") and tools.find(f"/usr/{triplet}/lib/libc.a")):
        tools.install(f"gcc-{triplet.replace('_', '-')}", f"libc6-dev-{arch}-cross")
    return f"{triplet}-gcc"


def cgo_environment(arch: str) -> dict[str, str]:
    """Return the variables that point cgo to the cross compiler and libseccomp; none for a native build."""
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
