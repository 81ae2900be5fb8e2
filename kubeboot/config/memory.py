"""The environment variables of `saveMemory`, which reduce the memory that a machine needs."""

from __future__ import annotations

from kubeboot.config.spec import ClusterSpec

Variables = tuple[tuple[str, str], ...]

NO_HUGE_PAGES = ("GODEBUG", "disablethp=1")
"""Where transparent huge pages are always on, Linux backs each sparsely used 2 MiB of a heap completely."""
_SMALLER_HEAP = ("GOGC", "50")
"""The heap grows by half between two garbage collections, instead of doubling."""
ALL = (NO_HUGE_PAGES, _SMALLER_HEAP)


def variables(spec: ClusterSpec, program: str = "") -> Variables:
    """Return a control plane program's environment."""
    if not spec.save_memory:
        return ()
    is_smaller = spec.tune_resources or program == "kube-apiserver"
    return ALL if is_smaller else (NO_HUGE_PAGES,)


def node_variables(spec: ClusterSpec) -> Variables:
    """Return the environment of the network's pods, and of a worker's kubelet and containerd."""
    return variables(spec) if spec.tune_resources else ()


def service_variables(spec: ClusterSpec, role: str) -> Variables:
    """Return the environment of a machine's kubelet and containerd."""
    return {"control_plane": variables(spec), "worker": node_variables(spec)}.get(role, ())


def haproxy_variables(spec: ClusterSpec) -> Variables:
    """Return the environment of a Node's haproxy. Builds with jemalloc, like Debian's, avoid huge pages."""
    return (("MALLOC_CONF", "thp:never"),) if node_variables(spec) else ()
