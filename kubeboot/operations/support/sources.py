"""The sources of a support archive. Each reads one thing on the machine and yields parts."""

from __future__ import annotations

import contextlib
import dataclasses
import datetime
import functools
import json
import os
import platform
from collections.abc import Callable, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any

import yaml

import kubeboot
from kubeboot.base import log, malformed, yaml_text
from kubeboot.base.paths import KUBELET_DIR, KUBELET_PKI_DIR, KUBERNETES_DIR, MANIFEST_DIR, PKI_DIR
from kubeboot.components.network import providers
from kubeboot.config import containerd, cri, versions
from kubeboot.engine import journal
from kubeboot.host import batch_reads
from kubeboot.host.api import HostView
from kubeboot.kube.bootstrap.rbac import SYSTEM_NAMESPACES
from kubeboot.kube.clients.api import ApiView, NoApiServer, Object, get_if_allowed
from kubeboot.migrations import documents
from kubeboot.operations.status import status
from kubeboot.operations.support import private_settings, redact


@dataclasses.dataclass(frozen=True)
class SupportContext:
    """What the sources read."""

    host: HostView
    api: ApiView
    at: datetime.datetime
    log_directory: Path | None = None
    """The directory of kubeboot's logs; by default, that of the current user."""


Part = tuple[str, str]
"""A name in the archive, and its text."""


# Files and logs. Files with keys are only listed.

_MAX_BYTES = 1 << 20
"""How much of a file is packed, from its end."""
_MAX_LOGS = 10
"""How many of kubeboot's own logs are packed."""
_YAML_FILES = (
    redact.CLUSTER_FILE,
    f"{redact.CONFIG_DIRECTORY}/lock.yaml",
    f"{KUBELET_DIR}/config.yaml",
    f"{KUBELET_DIR}/instance-config.yaml",
)
_MANIFESTS = tuple(
    f"{MANIFEST_DIR}/{name}.yaml"
    for name in (
        "etcd",
        "kube-apiserver",
        "kube-controller-manager",
        "kube-scheduler",
        "haproxy",
        "keepalived",
    )
)
_TOML_FILES = (containerd.CONFIG,)
_TEXT_FILES = (
    journal.PATH,
    "/etc/resolv.conf",
    "/etc/hosts",
    f"{KUBERNETES_DIR}/haproxy/haproxy.cfg",
    f"{KUBERNETES_DIR}/keepalived/keepalived.conf",
    redact.KUBELET_FLAGS,
)
_LISTED = (KUBERNETES_DIR, PKI_DIR, f"{PKI_DIR}/etcd", KUBELET_PKI_DIR)
_POD_LOGS = "/var/log/pods"
_SYSTEM_PODS = tuple(f"{namespace}_" for namespace in SYSTEM_NAMESPACES)


def yaml_files(context: SupportContext) -> Iterator[Part]:
    """Configuration in YAML without its secret fields. Unknown and invalid files are left out."""
    found = _paths_in(context.host, redact.CONFIG_DIRECTORY, MANIFEST_DIR)
    _request(context.host, context.host.read, _YAML_FILES)
    for path in found:
        if path not in (*_YAML_FILES, *_MANIFESTS):
            yield f"files{path}", "(left out: kubeboot does not know which parts of it are secret)\n"
    for path in (*(each for each in _MANIFESTS if each in found), *_YAML_FILES):
        data = context.host.read(path)
        if data is not None:
            yield f"files{path}", _without_secrets(context.host, path, data)


def _without_secrets(host: HostView, path: str, data: bytes) -> str:
    try:
        if path.endswith(".toml"):
            return yaml_text.dump(redact.without_secrets(malformed.load_toml(data.decode())))
        yaml_text.check_size(data)
        documents = yaml_text.load_all(data)
    except (yaml.YAMLError, *malformed.SYMPTOMS):
        return "(left out: it is not valid, so secrets cannot be removed from it)\n"
    cleaned = (redact.clean_document(host, path, document) for document in documents)
    return yaml_text.dump_all([document for document in cleaned if isinstance(document, dict)])


def toml_files(context: SupportContext) -> Iterator[Part]:
    """Configuration in TOML, as YAML without its secret fields."""
    for path in _TOML_FILES:
        data = context.host.read(path)
        if data is not None:
            yield f"files{path}.yaml", _without_secrets(context.host, path, data)


def text_files(context: SupportContext) -> Iterator[Part]:
    """Other files. Known secrets are removed from them as from every part."""
    yield from _read_ends(context.host, _TEXT_FILES, "files")


def own_logs(context: SupportContext) -> Iterator[Part]:
    """kubeboot's newest logs."""
    directory = str(context.log_directory or log.default_directory(os.environ, os.geteuid()))
    newest = sorted(name for name in context.host.listdir(directory) if name.endswith(".log"))[-_MAX_LOGS:]
    for part, text in _read_ends(context.host, [f"{directory}/{name}" for name in newest], "files"):
        # A line that has lost its beginning may be the rest of a diff.
        whole = text.partition("\n")[2] if len(text.encode()) >= _MAX_BYTES else text
        yield part, private_settings.without_diffs(documents.log(whole))


def pod_logs(context: SupportContext) -> Iterator[Part]:
    """Logs of the system pods."""
    host = context.host
    pods = [f"{_POD_LOGS}/{pod}" for pod in host.listdir(_POD_LOGS) if pod.startswith(_SYSTEM_PODS)]
    files = _paths_in(host, *_paths_in(host, *pods))
    yield from _read_ends(host, [path for path in files if path.endswith(".log")], "files")


def _read_ends(host: HostView, paths: Sequence[str], prefix: str) -> Iterator[Part]:
    _request(host, lambda path: host.read_end(path, _MAX_BYTES), paths)
    for path in paths:
        data = host.read_end(path, _MAX_BYTES)
        if data is not None:
            yield f"{prefix}{path}", data.decode(errors="replace")


def listing(context: SupportContext) -> Iterator[Part]:
    """Names, modes and owners of files that are never packed themselves."""
    host = context.host
    paths = _paths_in(host, *_LISTED)
    _request(host, host.stat, paths)
    rows = [f"{path} {host.stat(path)}" for path in paths]
    yield "files/listing.txt", "\n".join(rows) + "\n"


def _paths_in(host: HostView, *directories: str) -> list[str]:
    _request(host, host.listdir, directories)
    return [f"{directory}/{name}" for directory in directories for name in host.listdir(directory)]


def _request(host: HostView, read: Callable[[str], object], names: Iterable[str]) -> None:
    """Fetch in one round trip what the caller then reads for each name."""
    batch_reads.prefetch(host, *(functools.partial(read, name) for name in names))


# The machine's state, and the cluster's.

UNITS = (
    containerd.UNIT,
    "kubelet.service",
    "kubeboot-approver.service",
    "kubeboot-backends.service",
    "kubeboot-backends.timer",
    "kubeboot-certificates.service",
    "kubeboot-certificates.timer",
    "kubeboot-cni-config.service",
    "kubeboot-docker-forwarding.service",
    "kubeboot-etcd-addresses.service",
    "kubeboot-etcd-data.path",
    "kubeboot-etcd-data.service",
    "kubeboot-etcd-defrag.service",
    "kubeboot-etcd-defrag.timer",
    "kubeboot-etcd-snapshot.service",
    "kubeboot-etcd-snapshot.timer",
    "kubeboot-firewall-addons.service",
    "kubeboot-firewall-addons.timer",
    "kubeboot-firewall-reopen.service",
    "kubeboot-firewall.service",
    "kubeboot-metadata.service",
    "kubeboot-node.service",
    "kubeboot-packet-rules.service",
    "kubeboot-ports.service",
    "kubeboot-pod-blackhole.service",
    "kubeboot-service-route.service",
)
"""Every unit that kubeboot can install on a machine."""
_MAX_LINES = 2000
"""How much of a unit's journal is packed."""
_EVENT_FIELDS = (
    "lastTimestamp",
    "eventTime",
    "type",
    "reason",
    "message",
    "count",
    "involvedObject",
    "source",
)


def _versions(context: SupportContext) -> Iterator[Part]:
    data = {
        "kubeboot": kubeboot.__version__,
        "python": platform.python_version(),
        "kubernetes": versions.list_supported(),
        "at": context.at.isoformat(timespec="seconds"),
    }
    yield "versions.json", _json(data)


def _facts(context: SupportContext) -> Iterator[Part]:
    facts = dataclasses.asdict(context.host.facts())
    yield "machine/facts.json", _json({**facts, "commands": sorted(facts["commands"])})


def _units(context: SupportContext) -> Iterator[Part]:
    """States and journals. Only the names of environment variables: a proxy's URL may have a password."""
    host = context.host
    names = dict.fromkeys((*UNITS, *(cri.UNITS if host.cri_socket() else ())))
    _request(host, lambda name: host.unit(name).loaded and host.journal_tail(name, _MAX_LINES), names)
    for name in names:
        unit = dataclasses.asdict(context.host.unit(name))
        yield f"units/{name}.json", _json({**unit, "environment": sorted(unit["environment"])})
        if unit["loaded"]:
            yield f"units/{name}.log", context.host.journal_tail(name, _MAX_LINES)


def _network(context: SupportContext) -> Iterator[Part]:
    yield "machine/links.json", _json([dataclasses.asdict(item) for item in context.host.links()])
    yield "machine/listeners.json", _json([dataclasses.asdict(item) for item in context.host.listeners()])
    yield "machine/nft-tables.json", _json(context.host.nft_tables())


def _mounts(context: SupportContext) -> Iterator[Part]:
    yield "machine/mounts.json", _json([dataclasses.asdict(mount) for mount in context.host.mounts()])


def _processes(context: SupportContext) -> Iterator[Part]:
    """Names only: arguments may have secrets."""
    rows = (
        {"pid": process.pid, "name": process.name, "cgroup": process.cgroup}
        for process in context.host.processes()
    )
    yield "machine/processes.json", _json(list(rows))


def _containers(context: SupportContext) -> Iterator[Part]:
    rows = (dataclasses.asdict(container) for container in context.host.containers())
    yield "runtime/containers.json", _json([{**row, "labels": None} for row in rows])


def _images(context: SupportContext) -> Iterator[Part]:
    yield "runtime/images.json", _json([dataclasses.asdict(image) for image in context.host.images()])


def _cluster(context: SupportContext) -> Iterator[Part]:
    cluster_status = status.read_status(context.host, context.api, context.at)
    yield "cluster/status.json", _json(dataclasses.asdict(cluster_status))
    if cluster_status.problem is None:
        yield from _network_settings(context)


def _events(context: SupportContext) -> Iterator[Part]:
    with contextlib.suppress(NoApiServer):  # The machine has not joined a cluster.
        lists = (context.api.list("v1", "Event", namespace, keep=_event) for namespace in SYSTEM_NAMESPACES)
        yield "cluster/events.json", _json([event for events in lists for event in events])


def _network_settings(context: SupportContext) -> Iterator[Part]:
    """The settings of a pod network's agent. A worker may not read them."""
    for agent in filter(None, (each.agent for each in providers.IMPLEMENTATIONS.values())):
        if found := get_if_allowed(context.api, "v1", "ConfigMap", agent.settings, agent.namespace):
            yield f"cluster/{agent.settings}.json", _json(redact.without_secrets(found.get("data")))


def _event(event: Object) -> Object:
    return {key: event.get(key) for key in _EVENT_FIELDS}


SOURCES: tuple[Callable[[SupportContext], Iterator[Part]], ...] = (
    _versions,
    _facts,
    _units,
    _network,
    _mounts,
    _processes,
    _containers,
    _images,
    yaml_files,
    toml_files,
    text_files,
    own_logs,
    pod_logs,
    listing,
    _cluster,
    _events,
)
"""Every source. The name of a function is the name of its source in problems.txt."""


def _json(data: Any) -> str:  # noqa: ANN401 - plain data of any shape
    return json.dumps(data, indent=1, default=str) + "\n"
