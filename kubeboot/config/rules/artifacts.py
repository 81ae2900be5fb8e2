"""Rules for mirrors, registries and their files."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from urllib.parse import urlsplit

from kubeboot.config import syntax
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.spec import ClusterSpec

ANY_REGISTRY = "_default"
_DOCKER_HUB = frozenset(
    {"index.docker.io", "registry-1.docker.io", "registry.hub.docker.com", "hub.docker.com"}
)
"""Host names of Docker Hub, which containerd knows as docker.io."""
_LIKE = "use a URL such as https://mirror.example.org/k8s"
VERSION_PREFIXES: Mapping[str, str] = {
    **dict.fromkeys(("containerd", "runc", "cri-tools", "cni-plugins", "flannel", "flannel-cni-plugin"), "v"),
    **dict.fromkeys(("coredns", "kube-network-policies", "helm"), "v"),
    **dict.fromkeys(("etcd", "pause", "haproxy", "keepalived"), ""),
}
"""The projects of artifacts/lock.yaml that have no setting of their own, and how their versions begin."""
_OWN_SETTINGS = {"kubernetes": "kubernetesVersion", "cilium-chart": "addons.cilium.version"}
_VERSION = r"[0-9]+(\.[0-9]+){1,2}(-[0-9A-Za-z.]+)?"


def _files(spec: ClusterSpec) -> Iterator[Problem]:
    artifacts = spec.artifacts
    named: tuple[tuple[FieldPath, str | None], ...] = (
        (("artifacts", "bundleKeyFile"), artifacts.bundle_key_file),
        (("artifacts", "caFile"), artifacts.ca_file),
        (("artifacts", "credentialsFile"), artifacts.credentials_file),
        (("artifacts", "lockFile"), artifacts.lock_file),
        (("artifacts", "cacheDir"), artifacts.cache_dir),
        (("registryCredentialsFile",), spec.registry_credentials_file),
        *((("registries", n, "caFile"), registry.ca_file) for n, registry in enumerate(spec.registries)),
    )
    for path, text in named:
        if text is not None and (wrong := syntax.check_absolute_path(text)):
            yield Problem(path, f"`{text}` {wrong}")


def _mirrors(spec: ClusterSpec) -> Iterator[Problem]:
    for key, mirrors in spec.artifacts.mirrors.items():
        path = ("artifacts", "mirrors", key)
        if wrong := _check_url(key, ("https",)):
            yield Problem(path, f"`{_masked(key)}` {wrong}", "use a URL such as https://dl.k8s.io")
        if not mirrors:
            yield Problem(path, "lists no mirror", "add a mirror, or remove this entry")
        for n, text in enumerate(mirrors):
            if wrong := _check_url(text):
                yield Problem((*path, n), f"`{_masked(text)}` {wrong}", _LIKE)


def _versions(spec: ClusterSpec) -> Iterator[Problem]:
    for project, version in spec.artifacts.versions.items():
        path, prefix = ("artifacts", "versions", project), VERSION_PREFIXES.get(project)
        if project in _OWN_SETTINGS:
            yield Problem(path, "has a setting of its own", f"use {_OWN_SETTINGS[project]}")
        elif prefix is None:
            yield Problem(
                path, "is not a pinned project", f"use one of {', '.join(sorted(VERSION_PREFIXES))}"
            )
        elif not re.fullmatch(prefix + _VERSION, version):
            yield Problem(path, f"`{version}` is not a version of {project}", f"use the form {prefix}1.2.3")


def _delivery(spec: ClusterSpec) -> Iterator[Problem]:
    """Check that `fetch` is not combined with a bundle or directory, and that `bundle` has a bundle."""
    path, artifacts = ("artifacts", "delivery"), spec.artifacts
    if artifacts.delivery == "fetch" and artifacts.is_offline:
        yield Problem(path, "is `fetch`, but a bundle or directory is set", "remove one of the two settings")
    if artifacts.delivery == "bundle" and not artifacts.bundle:
        yield Problem(path, "is `bundle`, but no bundle is set", "set artifacts.bundle")


def _registries(spec: ClusterSpec) -> Iterator[Problem]:
    for n, registry in enumerate(spec.registries):
        path: FieldPath = ("registries", n)
        if registry.host != ANY_REGISTRY and (wrong := _host(registry.host)):
            yield Problem(
                (*path, "host"), f"`{_masked(registry.host)}` {wrong}", "use a host name such as docker.io"
            )
        if registry.host in _DOCKER_HUB:
            message = f"`{registry.host}` is Docker Hub, which containerd knows as docker.io"
            yield Problem((*path, "host"), message, "use docker.io instead")
        for field, texts in (("server", (registry.server,)), ("mirrors", registry.mirrors)):
            for m, text in enumerate(texts):
                if text is not None and (wrong := _check_url(text)):
                    where = (*path, field) if field == "server" else (*path, field, m)
                    yield Problem(where, f"`{_masked(text)}` {wrong}", _LIKE)
    for host, count in Counter(registry.host for registry in spec.registries).items():
        if count > 1:
            yield Problem(
                ("registries",), f"`{_masked(host)}` is listed {count} times", "keep only one entry"
            )


def _host(text: str) -> str | None:
    wrong, _ = syntax.check_repository(text)
    return wrong or ("must be a host name without a path" if "/" in text else None)


def _check_url(text: str, schemes: tuple[str, ...] = ("https", "http")) -> str | None:
    """Return the problem with a base URL, or None if the URL is valid."""
    try:
        parts = urlsplit(text)
        port = parts.port
    except ValueError:
        return "is not a URL"
    if parts.scheme not in schemes or not parts.hostname or port == 0:
        return f"is not a valid {' or '.join(schemes)} URL"
    if parts.username is not None or parts.password is not None:
        return "contains credentials; put them in a file, and set credentialsFile to its path"
    if parts.query or parts.fragment:
        return "must not have a query or a fragment"
    if any(not c.isprintable() or c in " \"'\\<>" for c in text):
        return "contains a character that is not allowed in URLs"
    return None


def _masked(text: str) -> str:
    """Return a URL with its password masked."""
    head, at, rest = text.rpartition("@")
    return f"{head.partition('://')[0]}://***@{rest}" if at and "://" in head else text


ARTIFACT_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (
    _files,
    _mirrors,
    _versions,
    _delivery,
    _registries,
)
