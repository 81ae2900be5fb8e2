"""The settings that are known to be harmless. A new field is refused and hidden until it is listed here.

A list's items have the path of the list. `.*` stands for everything in a mapping without a schema of ours.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, NamedTuple

from kubeboot.config import url_credentials
from kubeboot.config.secret_settings import HIDDEN

Path = tuple[str, ...]

_COMPONENTS = "apiServer controllerManager scheduler etcd"


def _paths(table: Mapping[str, str]) -> frozenset[Path]:
    """Combine each of the sections in a key with each of the fields in its value."""
    return frozenset(
        tuple(f"{section}.{name}".lstrip(".").split("."))
        for sections, names in table.items()
        for section in sections.split(" ")
        for name in names.split()
    )


INERT = _paths(
    {
        "": "apiVersion kind clusterID clusterState clusterName kubernetesVersion controlPlaneEndpoint "
        "complete profile single openFirewall saveMemory tuneResources compatibility featureGates.*",
        "networking": "podNetwork kubeProxy podSubnet serviceSubnet dnsDomain mtu encryption flannelMode "
        "restrictPorts restrictMetrics restrictVxlan trustedRanges blockMetadata metadataAddresses "
        "ciliumPorts.*",
        _COMPONENTS: "featureGates.*",
        "apiServer": "certSANs bindPort encryptSecrets verifyKubelets",
        "etcd": "serverCertSANs peerCertSANs",
        "etcd.snapshots": "enabled schedule keep maxAgeDays recipients",
        "etcd.defragmentation": "enabled schedule minFreeMegabytes minFreePercent",
        "loadBalancer": "mode port virtualIP.address virtualIP.routerId virtualIP.peers",
        "certificates": "algorithm serviceAccountAlgorithm validityDays caValidityDays",
        "artifacts": "delivery",
        "dns": "managed replicas upstream wildcardDomains",
        "networkPolicies": "enforced whenDown",
        "audit": "policy.* log.format log.maxAgeDays log.maxBackups log.maxSizeMegabytes",
        "node": "name advertiseAddress ipv6Address",
        "node hosts": "labels.* taints.key taints.value taints.effect",
        "ssh": "port keyFile",
        "hosts": "role ssh.port ssh.keyFile ssh.hostKey",
    }
)
"""These run no program, choose no file to copy or overwrite, and have no secret, whatever their values."""

_WITHOUT_SECRETS = _paths(
    {
        "": "registryCredentialsFile kubelet.* kubeProxy.* addons.* addonTemplates.inline.*",
        _COMPONENTS: "extraArgs.name extraEnvs.name extraVolumes.name extraVolumes.hostPath "
        "extraVolumes.mountPath extraVolumes.readOnly extraVolumes.pathType",
        "etcd": "dataDir snapshots.directory",
        "etcd.snapshots.s3": "endpoint bucket region folder caFile credentialsFile",
        "etcd.external": "endpoints httpEndpoints caFile certFile keyFile",
        "artifacts": "bundle bundleKeyFile directory imageRepository versions.* mirrors.* caFile "
        "credentialsFile lockFile cacheDir locked",
        "registries": "host server mirrors caFile",
        "audit": "policyFile log.path",
        "admission": "config.* configFile",
        "oidc": "issuerURL audiences usernameClaim usernamePrefix groupsClaim groupsPrefix "
        "certificateAuthority discoveryURL",
        "containerd": "httpProxy httpsProxy noProxy",
        "patches": "directory inline.target inline.type",
        "addonTemplates": "directory",
        "node": "criSocket kubeletExtraArgs.name",
        "ssh": "user jump",
        "hosts": "name address pools criSocket ssh.host ssh.user ssh.jump ssh.local",
        "pools.* hosts": "kubelet.* sysctls.* modules packages services files.path files.fromFile "
        "files.fromEnv files.mode files.owner files.restart",
        "pools.*": "labels.* taints.key taints.value taints.effect maxUnavailable",
        "hooks": "before_host after_host before_init after_init before_reset",
        "hooks.before_host hooks.after_host": "playbook inputs env",
    }
)
"""Addons declare their own secrets, which `operations/support/declared_secrets.py` hides."""
PUBLIC = INERT | _WITHOUT_SECRETS
"""These may be shown, except for the credentials in a URL."""
_KUBELET_LOGIN = _paths({"kubelet pools.*.kubelet hosts.kubelet": "staticPodURL staticPodURLHeader.*"})
_ARGUMENTS = _paths({_COMPONENTS: "extraArgs.value", "node": "kubeletExtraArgs.value"})
_PUBLIC_FLAG = re.compile(
    r"cloud-provider|cluster-name|controllers|hostname-override|node-labels|api-audiences|logging-format|"
    r"log-level|(authorization|auto-compaction)-mode|(en|dis)able-admission-plugins|service-account-issuer|"
    r"tls-(min-version|cipher-suites)|kubelet-preferred-address-types|register-with-taints|"
    r"container-runtime-endpoint|pod-infra-container-image|"
    r"oidc-(issuer-url|client-id|(username|groups)-(claim|prefix))"
)
_PLAIN_VALUE = re.compile(
    r"([\w./-]+=)?(true|false)|\d+|(\d+(\.\d+)?(ms|[smh]|[KMG]i?))+|\d+-\d+|(/[\w.-]+)+/?|"
    r"(https?://)?(\d+(\.\d+){3}|\[?[\da-f]{0,4}(:[\da-f]{0,4}){2,7}\]?)([:/]\d+)?"
)
"""Switches, numbers, durations, sizes, paths and addresses."""


class Setting(NamedTuple):
    """One value in a document. `name` is that of the flag or variable to which it belongs."""

    path: Path
    value: object
    name: str = ""


def settings(document: object, path: Path = (), name: str = "") -> Iterator[Setting]:
    """Yield each value in a document that has not been validated."""
    if isinstance(document, Mapping):
        for key, value in document.items():
            yield from settings(value, (*path, str(key)), str(document.get("name", "")))
    elif isinstance(document, list | tuple):
        for item in document:
            yield from settings(item, path)
    elif document is not None:
        yield Setting(path, document, name)


def is_listed(path: Path, table: frozenset[Path]) -> bool:
    """Return whether the table has the path, or a mapping around it."""
    path = ("pools", "*", *path[2:]) if path[:1] == ("pools",) else path
    return path in table or any((*path[:length], "*") in table for length in range(1, len(path)))


def is_public(setting: Setting) -> bool:
    """Return whether a value is known not to be a secret."""
    if setting.value == "" or isinstance(setting.value, bool):
        return True
    if setting.path in _ARGUMENTS:
        is_plain = all(map(_PLAIN_VALUE.fullmatch, str(setting.value).split(",")))
        return is_plain or _PUBLIC_FLAG.fullmatch(setting.name) is not None
    return is_listed(setting.path, PUBLIC) and not is_listed(setting.path, _KUBELET_LOGIN)


def only_public(document: object, path: Path = (), name: str = "") -> Any:  # noqa: ANN401 - YAML is untyped
    """Return a document with asterisks for all other values, and for the credentials in URLs."""
    if isinstance(document, Mapping):
        own = str(document.get("name", ""))
        return {key: only_public(value, (*path, str(key)), own) for key, value in document.items()}
    if isinstance(document, list | tuple):
        return [only_public(item, path) for item in document]
    is_shown = document is None or is_public(Setting(path, document, name))
    return url_credentials.hide(document) if is_shown else HIDDEN
