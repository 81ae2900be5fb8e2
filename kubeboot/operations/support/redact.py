"""Keeps secrets out of a support archive, in three ways, each of which is enough for the ordinary case.

Key files are never packed. Structured files lose the values of secret fields, and settings all but the public
ones. All secrets found on this machine are removed from every text.
"""

from __future__ import annotations

import base64
import binascii
import functools
import io
import posixpath
import re
from collections.abc import Iterator, Mapping
from typing import Any

import yaml

from kubeboot.base import malformed, unknown, yaml_text
from kubeboot.base.log import Redactor
from kubeboot.base.paths import KUBELET_DIR, KUBELET_PKI_DIR, KUBERNETES_DIR, PKI_DIR
from kubeboot.components.cluster import cluster_description
from kubeboot.components.etcd import etcd_machine
from kubeboot.components.runtime import containerd
from kubeboot.config import derived, file_sources, harmless_settings, loader
from kubeboot.config.secret_settings import HIDDEN, SECRET_NAME
from kubeboot.engine.edits import guard
from kubeboot.host import batch_reads
from kubeboot.host.api import CommandFailed, HostView
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import configmaps
from kubeboot.operations.support import declared_secrets, private_settings
from kubeboot.operations.support.secret_values import hide_values
from kubeboot.steps import pool_files

_ENVIRONMENT = frozenset({"env", "extraEnvs", "environment"})
_PEM = re.compile(r"-----BEGIN [A-Z ]*PRIVATE KEY-----(.*?)-----END", re.DOTALL)
_ADDRESS = re.compile(r"\d+(\.\d+){3}")
"""An address is no secret, and logs without it would be useless."""
_PATH = re.compile(r"(/[\w.@+-]{1,255}){1,15}/?")
_FLAG = re.compile(r"""--([\w-]+)=([^\s"']+)""")
_LONG = 20
_DIGEST = re.compile(r"\b[0-9a-f]{64}\b|(?<=[.\"])[0-9a-f]{8}\b")

KEY_DIRECTORIES = (PKI_DIR, f"{PKI_DIR}/etcd", KUBELET_PKI_DIR)
KUBECONFIGS = tuple(
    f"{KUBERNETES_DIR}/{name}.conf"
    for name in ("admin", "super-admin", "controller-manager", "scheduler", "kubelet", "bootstrap-kubelet")
)
YAML_FILES = (*KUBECONFIGS, derived.ENCRYPTION_CONFIG)
LOGINS = containerd.KUBELET_CREDENTIALS
KUBELET_FLAGS = f"{KUBELET_DIR}/kubeadm-flags.env"
CONFIG_DIRECTORY = "/etc/kubeboot"
CLUSTER_FILE = f"{CONFIG_DIRECTORY}/cluster.yaml"


def without_secrets(data: Any) -> Any:  # noqa: ANN401 - YAML, JSON and TOML are untyped
    """Return the data without the values of secret fields and of environment variables."""
    return _clean(data, hide=False)


def clean_document(host: HostView, path: str, document: object) -> object:
    """Return a YAML document without secrets. Of a Cluster file, only the public settings remain."""
    cleaned = without_secrets(declared_secrets.hide(document, _yaml_reader(host)))
    if path == CLUSTER_FILE:
        return harmless_settings.only_public(cleaned)
    return harmless_settings.only_public(cleaned, ("kubelet",)) if path.startswith(KUBELET_DIR) else cleaned


def _yaml_reader(host: HostView) -> declared_secrets.ReadYaml:
    return lambda path: next(iter(_parsed(_read(host, posixpath.join(CONFIG_DIRECTORY, path))) or ()), None)


def _clean(data: Any, *, hide: bool) -> Any:  # noqa: ANN401
    if isinstance(data, Mapping):
        return _mapping(data, hide)
    if isinstance(data, (list, tuple)):
        return [_clean(item, hide=hide) for item in data]
    if hide and _could_be_secret(data):
        return HIDDEN
    return hide_values(data) if isinstance(data, str) else data


def _mapping(data: Mapping[str, Any], hide: bool) -> dict[str, Any]:
    name = str(data.get("name", ""))
    has_secret_value = "value" in data and SECRET_NAME.search(name) is not None
    return {
        key: _clean(value, hide=hide or _hides(str(key)) or (has_secret_value and key == "value"))
        if not (hide and key == "name")
        else value
        for key, value in data.items()
    }


def _hides(key: str) -> bool:
    return key in _ENVIRONMENT or SECRET_NAME.search(key) is not None


def _could_be_secret(value: object) -> bool:
    """Return whether the value is a string or a number. An empty string or a boolean is never a secret."""
    return isinstance(value, (str, bytes, int, float)) and not isinstance(value, bool) and value != ""


class Cleaner:
    """Removes secrets from text: values whose names suggest a secret, and all secrets on this machine."""

    def __init__(self, host: HostView, api: ApiView | None = None) -> None:
        self._redactor = Redactor()
        settings = (each for each in _secret_settings(host, api) if not _ADDRESS.fullmatch(each))
        self.files = _secret_files(host)
        """The secret files of the machine's pools."""
        for secret in {*_secrets(host), *settings, *_of_files(host, self.files)}:
            is_path = _PATH.fullmatch(secret) and host.stat(secret)
            if not is_path:
                self._redactor.add_secret(secret)

    def clean(self, text: str) -> str:
        """Return the text without secrets."""
        for path in self.files:  # A weak password could be guessed from the digest of its file.
            lines = text.split("\n") if path in text else [text]
            text = "\n".join(_DIGEST.sub(HIDDEN, line) if path in line else line for line in lines)
        return hide_values(self._redactor.redact(text))


def _secret_files(host: HostView) -> tuple[str, ...]:
    found = unknown.attempt(lambda: pool_files.read_record(host) if host.facts().pool_record else {})
    return (
        () if isinstance(found, unknown.Unknown) else tuple(each for each in found if found[each].is_secret)
    )


def _of_files(host: HostView, paths: tuple[str, ...]) -> Iterator[str]:
    """Yield what a log may quote of these files, or of the saved copies of their manual edits."""
    copies = [f"{guard.COPIES_DIR}/{name}" for name in host.listdir(guard.COPIES_DIR)] if paths else []
    stems = {guard.copy_path(path, b"").rpartition(".")[0] for path in paths}
    for path in (*paths, *(each for each in copies if each.rpartition(".")[0] in stems)):
        yield from file_sources.quotable(_read(host, path).encode())


def _secrets(host: HostView) -> Iterator[str]:
    """Yield the secrets in this machine's key files, kubeconfigs, configuration and registry logins."""
    keys = list(_key_files(host))
    batch_reads.prefetch(host, *(functools.partial(host.read, path) for path in (*keys, *YAML_FILES, LOGINS)))
    for path in keys:
        for match in _PEM.findall(_read(host, path)):
            yield from (line for line in match.split() if len(line) > _LONG)
    for path in YAML_FILES:
        yield from _values(_parsed(_read(host, path)))
    yield from _logins(_read(host, LOGINS))
    for name in host.listdir(CONFIG_DIRECTORY):
        config = _parsed(_read(host, f"{CONFIG_DIRECTORY}/{name}"))
        yield from _values(config)
        for document in config or ():
            yield from declared_secrets.find(document, _yaml_reader(host))
        for path in _credential_files(config):
            yield from _logins(_read(host, path))


def _secret_settings(host: HostView, api: ApiView | None) -> Iterator[str]:
    """Yield the settings that are not public. A worker knows most of them only from the cluster."""
    described = _read(host, cluster_description.PATH)
    if not described and api is not None:
        stored = unknown.attempt(lambda: api.get("v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM))
        if not isinstance(stored, unknown.Unknown):
            described = ((stored or {}).get("data") or {}).get(configmaps.KUBEBOOT_KEY, "")
    flags = _FLAG.findall(_read(host, KUBELET_FLAGS))  # The cluster does not store a machine's own.
    arguments = [{"name": name, "value": value} for name, value in flags]
    yield from private_settings.find({"node": {"kubeletExtraArgs": arguments}})
    for text in (described, _read(host, etcd_machine.DESCRIPTION), _read(host, CLUSTER_FILE)):
        for document in _cluster_documents(text):
            yield from private_settings.find(document)
            patches = document.get("patches")
            if isinstance(patches, Mapping) and isinstance(directory := patches.get("directory"), str):
                directory = posixpath.join(CONFIG_DIRECTORY, directory)
                files = [{"patch": _read(host, f"{directory}/{name}")} for name in host.listdir(directory)]
                yield from private_settings.find(files)


def _cluster_documents(text: str) -> Iterator[Mapping[str, Any]]:
    """Yield the documents of a text. kubeadm's are converted, so that their public fields are known."""
    for document in _parsed(text) or ():
        if isinstance(document, Mapping) and ".k8s.io/" in str(document.get("apiVersion")):
            read = loader.reader(io.BytesIO(yaml_text.dump(document).encode()))
            yield from (data for _, data in loader.read_each(["-"], read))
        elif isinstance(document, Mapping):
            yield document


def _key_files(host: HostView) -> Iterator[str]:
    for directory in KEY_DIRECTORIES:
        yield from (f"{directory}/{name}" for name in host.listdir(directory))


def _read(host: HostView, path: str) -> str:
    try:
        return (host.read(path) or b"").decode(errors="replace")
    except CommandFailed:  # a directory, or a file that this user cannot pack either
        return ""


def _parsed(text: str) -> Any:  # noqa: ANN401
    try:
        yaml_text.check_size(text)
        return yaml_text.load_all(text)
    except (yaml.YAMLError, *malformed.SYMPTOMS):
        return None


def _values(data: Any, *, secret: bool = False) -> Iterator[str]:  # noqa: ANN401
    """Yield the values that `without_secrets` hides."""
    if isinstance(data, Mapping):
        has_secret_value = "value" in data and SECRET_NAME.search(str(data.get("name", ""))) is not None
        for key, value in data.items():
            is_secret = _hides(str(key)) or (has_secret_value and key == "value")
            yield from _values(value, secret=(secret or is_secret) and key != "name")
    elif isinstance(data, (list, tuple)):
        for item in data:
            yield from _values(item, secret=secret)
    elif secret and _could_be_secret(data):
        yield str(data)


def _credential_files(data: Any) -> Iterator[str]:  # noqa: ANN401
    if isinstance(data, Mapping):
        for key, value in data.items():
            if str(key).lower().endswith("credentialsfile") and isinstance(value, str):
                yield value
            yield from _credential_files(value)
    elif isinstance(data, (list, tuple)):
        for item in data:
            yield from _credential_files(item)


def _logins(text: str) -> Iterator[str]:
    """Yield the passwords in a file that `docker login` has written, both plain and in base64."""
    try:
        entries = malformed.load_json(text)["auths"].values()
        for entry in entries:
            yield from (str(value) for key, value in entry.items() if key != "username")
            yield base64.b64decode(entry.get("auth", "")).decode(errors="replace").partition(":")[2]
    except (ValueError, KeyError, AttributeError, TypeError, binascii.Error):
        return
