"""The Go runtime settings of `saveMemory`, which reduce the memory that a control plane needs."""

from __future__ import annotations

from kubeboot.config.spec import ClusterSpec

Variables = tuple[tuple[str, str], ...]

NO_HUGE_PAGES = ("GODEBUG", "disablethp=1")
"""Where transparent huge pages are always on, Linux backs each sparsely used 2 MiB of a heap completely."""
_SMALLER_HEAP = ("GOGC", "50")
"""The heap grows by half between two garbage collections, instead of doubling."""


def variables(spec: ClusterSpec, program: str = "") -> Variables:
    """Return a control plane program's environment. Only the API server's heap is worth more CPU time."""
    if not spec.save_memory:
        return ()
    return (NO_HUGE_PAGES, _SMALLER_HEAP) if program == "kube-apiserver" else (NO_HUGE_PAGES,)
