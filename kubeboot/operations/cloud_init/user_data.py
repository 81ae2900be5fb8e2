"""The cloud-config document of each role. A role gets only the secrets and settings that it needs."""

from __future__ import annotations

import dataclasses
import datetime
import math
import shlex
from collections.abc import Mapping, Sequence
from typing import Any

from kubeboot.base import errors, templating, yaml_text
from kubeboot.base.paths import PKI_DIR
from kubeboot.components.network import metadata_block
from kubeboot.components.node import first_boot
from kubeboot.config import endpoint, placeholders, pools, removals, schema, versions
from kubeboot.config.spec import NOT_STORED, ClusterSpec
from kubeboot.engine import journal
from kubeboot.host import distributions
from kubeboot.operations.cloud_init.credentials import Credentials
from kubeboot.pki import addresses

MAX_BYTES = 16_000
"""EC2 accepts 16 KB of user data."""
_JOIN_FIELDS = ("apiVersion", "kind", "artifacts", "openFirewall")
_FLEET_FIELDS = ("ssh", "hosts", "hooks", "clusterID", "complete")
_SHARED_NODE_FIELDS = ("criSocket", "kubeletExtraArgs")


@dataclasses.dataclass(frozen=True)
class Download:
    """The URL and checksum of kubeboot.pyz."""

    url: str = dataclasses.field(repr=False)
    sha256: str


@dataclasses.dataclass(frozen=True)
class Request:
    """The settings of the user data. Without `download`, the machines' image must contain kubeboot."""

    spec: ClusterSpec
    token_ttl: datetime.timedelta
    download: Download | None = None
    ca_key_command: str | None = dataclasses.field(default=None, repr=False)
    init_flags: tuple[str, ...] = ()
    common_flags: tuple[str, ...] = ()


def join_endpoint(spec: ClusterSpec) -> str:
    """Return the cluster's HOST:PORT. Raise UsageProblem if it is not known before the machines boot."""
    first = spec.node.advertise_address or ""
    if not (spec.control_plane_endpoint or endpoint.virtual_ip(spec) or first):
        raise errors.UsageProblem(
            "the machines must know the cluster's address before they boot",
            hint="pass --virtual-ip, or --control-plane-endpoint with a DNS name, a load balancer, "
            "or the fixed address of the first control plane",
            reason="KB_ENDPOINT",
        )
    return endpoint.control_plane_endpoint(spec, first)


def documents(request: Request, credentials: Credentials) -> dict[str, str]:
    """Return the user data by file name. Raise ConfigInvalid if a document is too large."""
    spec, server = request.spec, join_endpoint(request.spec)
    settings = _init_settings(spec)
    joining = {"token": credentials.token, "cluster.yaml": yaml_text.dump(_join_settings(settings))}
    control_plane = {**joining, "certificate-key": credentials.certificate_key}
    first = {**control_plane, "cluster.yaml": yaml_text.dump(settings), **_ca_files(request, credentials)}
    pin = ("--discovery-token-ca-cert-hash", credentials.ca_hash)
    key = ("--certificate-key-file", "certificate-key")
    hours, seconds = divmod(math.ceil(request.token_ttl.total_seconds()), 3600)
    ttl = ("--token-ttl", f"{hours}h{seconds}s")
    roles = {
        "first-control-plane.yaml": (["init", "--upload-certs", *key, *ttl, *request.init_flags], first),
        "control-plane.yaml": (["join", server, *pin, "--control-plane", *key], control_plane),
        "worker.yaml": (["join", server, *pin], joining),
    }
    for name in (each for each in spec.pools if each not in pools.IMPLICIT):
        roles[f"worker-{name}.yaml"] = (["join", server, *pin, "--pool", name], joining)
    if endpoint.runs_haproxy(spec, "load_balancer"):
        roles["load-balancer.yaml"] = (["join", _first_api_server(spec), *pin, "--role", "lb"], joining)
    return {name: _within_limit(name, _cloud_config(request, *role)) for name, role in roles.items()}


def _ca_files(request: Request, credentials: Credentials) -> dict[str, str]:
    authority, command = credentials.authority, request.ca_key_command
    key = {"ca-key.sh": command} if command else {"ca.key": authority.key.decode()}
    return {"ca.crt": authority.certificate.decode(), **key}


def _first_api_server(spec: ClusterSpec) -> str:
    if not spec.node.advertise_address:
        raise errors.UsageProblem(
            "load balancer machines join through the first control plane, whose address is not known",
            hint="give that machine a fixed address, and pass it with --apiserver-advertise-address",
            reason="KB_ENDPOINT",
        )
    return addresses.join(spec.node.advertise_address, spec.api_server.bind_port)


def _init_settings(spec: ClusterSpec) -> dict[str, Any]:
    placeholders.require_none(spec)
    document = removals.insert(schema.to_document(spec), spec.removed)
    for pool in filter(None, (document.get("pools") or {}).values()):
        pool["files"] = [each for each in pool.get("files") or () if each.get("content") is not None]
        if pool.get("healthCheck"):  # It is for the workstation, and may contain a secret.
            pool["healthCheck"] = NOT_STORED
    if spec.leaves_patch_open and "kubernetesVersion" in document:  # the machines' bundle decides
        document["kubernetesVersion"] = versions.minor_of(spec.kubernetes_version)
    return {name: value for name, value in document.items() if name not in _FLEET_FIELDS and value != {}}


def _join_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings that a joining machine cannot read from the cluster."""
    node = {
        name: value for name, value in (settings.get("node") or {}).items() if name in _SHARED_NODE_FIELDS
    }
    own = {name: settings[name] for name in _JOIN_FIELDS if name in settings}
    return {**own, "node": node} if node else own


def _cloud_config(request: Request, arguments: Sequence[str], files: Mapping[str, str]) -> str:
    common = ("--token-file", "token", "--config", "cluster.yaml", *request.common_flags)
    host, port = addresses.split(join_endpoint(request.spec), endpoint.default_port(request.spec))
    script = templating.template(
        "first-boot/run.sh.j2",
        command=shlex.join(("kubeboot", *arguments, *common)),
        download=request.download,
        managers=distributions.MANAGERS if "--install-packages" in request.common_flags else (),
        is_first=arguments[0] == "init",
        ca_key_command=request.ca_key_command,
        ca_marker=first_boot.CA_MARKER,
        pki=PKI_DIR,
        journal=journal.PATH,
        host=host,
        port=port,
    )
    unit = templating.template(f"first-boot/{first_boot.UNIT}.j2", directory=first_boot.DIRECTORY)
    private = [
        {"path": f"{first_boot.DIRECTORY}/{name}", "permissions": "0600", "content": content}
        for name, content in {"run.sh": script, **files}.items()
    ]
    # The user data has the block itself, so that it does not depend on the image's kubeboot.
    is_blocked = request.spec.networking.block_metadata is not False and "--role" not in arguments
    block = metadata_block.contents(metadata_block.addresses(request.spec)) if is_blocked else {}
    public = [
        {"path": path, "permissions": "0644", "content": content}
        for path, content in {**block, first_boot.UNIT_FILE: unit}.items()
    ]
    blocking = [f"systemctl enable --now {metadata_block.UNIT}"] if block else []
    document = {
        "write_files": [*private, *public],
        # cloud-init never retries a command, and copies its output to the console.
        "runcmd": [*blocking, f"systemctl enable --now --no-block {first_boot.UNIT}"],
    }
    return f"#cloud-config\n{yaml_text.dump(document)}"


def _within_limit(name: str, text: str) -> str:
    if (size := len(text.encode())) > MAX_BYTES:
        raise errors.ConfigInvalid(
            f"{name} would have {size} bytes, but user data is limited to 16 KB ({MAX_BYTES} bytes)",
            hint="move large settings, such as addon templates and patches, to /etc/kubeboot/cluster.yaml in "
            "the machines' image, or apply them after the cluster is created",
        )
    return text
