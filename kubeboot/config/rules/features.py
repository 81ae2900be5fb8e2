"""Rules for audit, admission, encryption, containerd's proxies and patches."""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any
from urllib.parse import urlsplit

from kubeboot.base.paths import PKI_DIR
from kubeboot.config import component_schema, derived, security, syntax, yaml_document
from kubeboot.config.problems import FieldPath, Problem
from kubeboot.config.rules import audit_policy, field_types
from kubeboot.config.rules.kubelet_and_proxy import find_unusable_values
from kubeboot.config.spec import AuditLog, ClusterSpec, tuples_to_lists

_POLICY = ("audit.k8s.io/v1", "Policy", "rules")
_ADMISSION = ("apiserver.config.k8s.io/v1", "AdmissionConfiguration", "plugins")
_AUDIT_FLAGS = (
    "audit-policy-file", "audit-log-path", "audit-log-format", "audit-log-maxage", "audit-log-maxbackup",
    "audit-log-maxsize",
)  # fmt: skip


def _audit(spec: ClusterSpec) -> Iterator[Problem]:
    audit, log = spec.audit, spec.audit.log
    yield from _one_source("audit", "policy", audit.policy, "policyFile", audit.policy_file)
    if audit.policy:
        yield from _check_document(spec, ("audit", "policy"), audit.policy, _POLICY)
        yield from audit_policy.problems(("audit", "policy"), audit.policy)
    if audit.policy or audit.policy_file:
        yield from _no_flags(spec, "audit", _AUDIT_FLAGS)
    elif log != AuditLog() and "profile" in spec.model_fields_set and not security.is_on(spec):
        yield Problem(("audit", "log"), "has no effect without a policy", "set audit.policy")
        return
    if log.path != derived.AUDIT_STDOUT and (wrong := syntax.check_absolute_path(log.path)):
        yield Problem(("audit", "log", "path"), f"`{log.path}` {wrong}", "or `-` for standard output")
    elif log.path != derived.AUDIT_STDOUT and log.path.count("/") < 3:
        yield Problem(("audit", "log", "path"), f"`{log.path}` needs a separate directory")


def _admission(spec: ClusterSpec) -> Iterator[Problem]:
    admission = spec.admission
    yield from _one_source("admission", "config", admission.config, "configFile", admission.config_file)
    if admission.config:
        yield from _check_document(spec, ("admission", "config"), admission.config, _ADMISSION)
        yield from _plugin_files(spec)
    if admission.config or admission.config_file:
        yield from _no_flags(spec, "admission", ("admission-control-config-file",))


def _encryption(spec: ClusterSpec) -> Iterator[Problem]:
    if spec.api_server.encrypt_secrets:
        yield from _no_flags(spec, "apiServer.encryptSecrets", ("encryption-provider-config",))


def _one_source(section: str, inline: str, data: object, field: str, path: str | None) -> Iterator[Problem]:
    """A document is either inline or in a file."""
    if path is None:
        return
    if data:
        yield Problem((section, field), f"cannot be used with {section}.{inline}", "keep one of them")
    if wrong := syntax.check_absolute_path(path):
        yield Problem((section, field), f"`{path}` {wrong}")


def _plugin_files(spec: ClusterSpec) -> Iterator[Problem]:
    """Files of plugins must be in a directory that is mounted into the API server."""
    plugins = spec.admission.config.get("plugins")
    mounted = (PKI_DIR, *(volume.mount_path.rstrip("/") for volume in spec.api_server.extra_volumes))
    for n, plugin in enumerate(plugins if isinstance(plugins, list) else ()):
        path = plugin.get("path") if isinstance(plugin, dict) and not plugin.get("configuration") else None
        if not isinstance(path, str) or not path:
            continue
        file = posixpath.normpath(posixpath.join(posixpath.dirname(derived.ADMISSION_CONFIG), path))
        if not any(file == directory or file.startswith(f"{directory}/") for directory in mounted):
            yield Problem(
                ("admission", "config", "plugins", n, "path"),
                f"{file} is not mounted into the API server",
                "replace `path` with `configuration`, and put the content of the file there",
            )


def _check_document(
    spec: ClusterSpec, path: FieldPath, data: Mapping[str, Any], head: tuple[str, str, str]
) -> Iterator[Problem]:
    """A document needs its apiVersion, its kind, a list of items, and fields of the right types."""
    version, kind, items = head
    yield from find_unusable_values(path, data)
    fields = {name: value for name, value in data.items() if name not in ("apiVersion", "kind", items)}
    fields |= {items: data[items]} if isinstance(data.get(items), list) else {}
    yield from field_types.check_type(
        path, kind, fields, component_schema.for_version(spec.kubernetes_version)
    )
    for field, expected in (("apiVersion", version), ("kind", kind)):
        if data.get(field) != expected:
            yield Problem((*path, field), f"must be {expected}")
    if not isinstance(data.get(items), list) or not data[items]:
        yield Problem((*path, items), "must be a list with at least one item")


def _no_flags(spec: ClusterSpec, section: str, flags: Iterable[str]) -> Iterator[Problem]:
    for n, argument in enumerate(spec.api_server.extra_args):
        if argument.name in flags:
            path = ("apiServer", "extraArgs", n, "name")
            yield Problem(path, f"`{argument.name}` is set by `{section}`", "keep one of them")


def _containerd(spec: ClusterSpec) -> Iterator[Problem]:
    containerd = spec.containerd
    for field, text in (("httpProxy", containerd.http_proxy), ("httpsProxy", containerd.https_proxy)):
        if text is not None and (wrong := _check_proxy(text)):
            yield Problem(("containerd", field), wrong, "write it like http://proxy.example.org:3128")
    for n, entry in enumerate(containerd.no_proxy):
        if not entry or any(not c.isprintable() or c in " \"'\\,%" for c in entry):
            yield Problem(("containerd", "noProxy", n), f"`{entry}` is not a name, address or range")


def _check_proxy(text: str) -> str | None:
    try:
        parts = urlsplit(text)
        is_valid = parts.hostname and parts.port != 0 and parts.scheme in ("http", "https", "socks5")
    except ValueError:
        return "is not a proxy URL"
    if "@" in text:
        return "must not contain a password, because every node can read the configuration"
    if not is_valid or any(not c.isprintable() or c in " \"'\\%" for c in text):
        return f"`{text}` is not a proxy URL"
    return None


def _patches(spec: ClusterSpec) -> Iterator[Problem]:
    directory = spec.patches.directory
    if directory is not None and (wrong := syntax.check_absolute_path(directory)):
        yield Problem(("patches", "directory"), f"`{directory}` {wrong}")
    for n, patch in enumerate(spec.patches.inline):
        yield from check_patch(("patches", "inline", n, "patch"), patch.type, patch.patch)


def check_patch(path: FieldPath, kind: str, text: str) -> Iterator[Problem]:
    """Yield the problems in the text of a patch."""
    documents, problems = yaml_document.parse(text, "the patch")
    for problem in (*problems, *(problem for document in documents for problem in document.problems)):
        yield Problem(path, problem.message, problem.fix)
    if not documents and not problems:
        yield Problem(path, "is empty")
    type_, name = (tuple, "a list of operations") if kind == "json" else (dict, "a mapping")
    for document in documents:
        if not isinstance(document.data, type_) and document.data is not yaml_document.UNREADABLE:
            yield Problem(path, f"a {kind} patch must be {name}")
        # In a patch, null removes a field.
        for problem in find_unusable_values((), tuples_to_lists(document.data), only_dates=True):
            yield Problem(path, problem.message, problem.fix)


FEATURE_RULES: tuple[Callable[[ClusterSpec], Iterable[Problem]], ...] = (
    _audit,
    _encryption,
    _admission,
    _containerd,
    _patches,
)
