"""Converts a spec to a configuration document, and makes the JSON Schema of such documents."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kubeboot.config import new_cluster, syntax
from kubeboot.config.layers import RunSettings
from kubeboot.config.spec import API_VERSION, ClusterSpec

KIND = "Cluster"
_HEAD = {"apiVersion": API_VERSION, "kind": KIND}


def to_full_document(spec: ClusterSpec) -> dict[str, Any]:
    """A Cluster document with all fields that have a value, defaults included."""
    return {**_HEAD, **spec.model_dump(mode="json", by_alias=True, exclude_none=True)}


def to_document(spec: ClusterSpec) -> dict[str, Any]:
    """A Cluster document with only the fields that were set."""
    return {**_HEAD, **spec.model_dump(mode="json", by_alias=True, exclude_unset=True)}


def suggest_flags(run: RunSettings) -> list[str]:
    """For each setting of a run in kubeadm's documents: the flag to use with a Cluster document."""
    ttl = syntax.format_duration(run.token_ttl) if run.token_ttl else "0"
    table: tuple[tuple[str, object, str], ...] = (
        ("the bootstrap token", run.token, "use --token-file"),
        ("the token's lifetime", run.token_ttl, f"use --token-ttl {ttl}"),
        ("skipPhases", run.skip_phases, f"use --skip-phases {','.join(run.skip_phases)}"),
        (
            "ignorePreflightErrors",
            run.ignore_preflight_errors,
            f"use --ignore-preflight-errors {','.join(run.ignore_preflight_errors)}",
        ),
        ("dryRun", run.dry_run, "use --dry-run"),
        ("the API server's address", run.endpoint, f"use `kubeboot join {run.endpoint}`"),
        ("caCertHashes", run.ca_pins, f"use --discovery-token-ca-cert-hash {','.join(run.ca_pins)}"),
        ("controlPlane", run.control_plane, "use --control-plane"),
        ("certificateKey", run.certificate_key, "use --certificate-key-file"),
    )
    return [
        f"{name} is not part of a Cluster document: {fix}"
        for name, value, fix in table
        if value not in (None, (), False)
    ]


def json_schema() -> dict[str, Any]:
    """The JSON Schema of the values in a configuration file."""
    inner = ClusterSpec.model_json_schema(by_alias=True)
    _describe("ClusterSpec", inner["properties"])
    for name, model in inner["$defs"].items():
        _describe(name, model["properties"])
    head = {name: {"const": value, "title": name} for name, value in _HEAD.items()}
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        **inner,
        "title": f"{API_VERSION} {KIND}",
        "properties": {**head, **inner["properties"]},
        "required": list(_HEAD),
    }


def editor_schema() -> dict[str, Any]:
    """The same for editors: it also allows `null`, which removes a section, a setting or a mapping's key."""
    schema = json_schema()
    for model in (schema, *schema["$defs"].values()):
        for name, shape in model["properties"].items():
            if isinstance(values := shape.get("additionalProperties"), dict):
                _allow_null(values)
            if name not in model.get("required", ()):
                section = shape.get("$ref", "").rpartition("/")[2]
                _allow_null(schema["$defs"].get(section, shape))
    return schema


def _allow_null(shape: dict[str, Any]) -> None:
    if isinstance(shape.get("type"), str):
        shape["type"] = [shape["type"], "null"]
    for key, null in (("enum", None), ("anyOf", {"type": "null"})):
        if null not in shape.get(key, [null]):
            shape[key].append(null)


def _describe(model: str, properties: dict[str, Any]) -> None:
    for field, shape in properties.items():
        shape["description"] = describe_field(model, field)
        if f"{model}.{field}" in new_cluster.DEFAULTS:
            shape["default"] = new_cluster.DEFAULTS[f"{model}.{field}"]


# Descriptions of all fields, for the JSON Schema and the reference.

DESCRIPTIONS: Mapping[str, str] = {
    "ClusterSpec.clusterName": "the cluster's name in certificates and kubeconfigs",
    "ClusterSpec.kubernetesVersion": "the version; a minor alone, `1.37`, means its newest patch",
    "ClusterSpec.controlPlaneEndpoint": "a stable `HOST[:PORT]` for all control planes; by default the first "
    "machine's haproxy",
    "ClusterSpec.profile": "security settings: `default` is made for audits, `hardened` also refuses some "
    "workloads, `kubeadm` has kubeadm's; an existing cluster keeps its own",
    "ClusterSpec.saveMemory": "run control planes with smaller heaps; off with `profile: kubeadm`",
    "ClusterSpec.openFirewall": "allow the cluster's traffic in the machines' firewalls",
    "ClusterSpec.single": "a cluster of one machine: the control plane gets no taint",
    "ClusterSpec.networking": "address ranges, the DNS domain, and what connects pods",
    "ClusterSpec.apiServer": "kube-apiserver",
    "ClusterSpec.controllerManager": "kube-controller-manager",
    "ClusterSpec.scheduler": "kube-scheduler",
    "ClusterSpec.etcd": "etcd, on the control planes or external",
    "ClusterSpec.loadBalancer": "the load balancer of the API servers",
    "ClusterSpec.certificates": "keys and validity of certificates",
    "ClusterSpec.artifacts": "where binaries and images come from",
    "ClusterSpec.registries": "where containerd gets the images of workloads",
    "ClusterSpec.registryCredentialsFile": "a file with registries' passwords, for the kubelet",
    "ClusterSpec.featureGates": "feature gates of all Kubernetes components",
    "ClusterSpec.kubelet": "any field of KubeletConfiguration, overriding kubeboot's own, for all machines",
    "ClusterSpec.kubeProxy": "any field of KubeProxyConfiguration, overriding kubeboot's own",
    "ClusterSpec.dns": "CoreDNS",
    "ClusterSpec.networkPolicies": "who may connect to which pods",
    "ClusterSpec.audit": "which requests the API server logs",
    "ClusterSpec.admission": "configuration of admission plugins",
    "ClusterSpec.containerd": "how containerd reaches registries",
    "ClusterSpec.patches": "patches for manifests and component configs, as in kubeadm",
    "ClusterSpec.addons": "the enabled addons by name, each with its options; see [addons.md](addons.md)",
    "ClusterSpec.addonTemplates": "addons of your own",
    "ClusterSpec.node": "the machine that the command runs on",
    "Networking.podNetwork": "what connects pods; `none`: a pod network that you install yourself; cannot be "
    "changed later",
    "Networking.kubeProxy": "whether kube-proxy forwards Services; false where the pod network does it; "
    "cannot be changed later",
    "Networking.podSubnet": "the pods' range, or one of each IP family: `10.244.0.0/16,fd00:244::/56`. With "
    "`podNetwork: none` there is none by default, and Nodes get no ranges. "
    "Each Node gets a /24 of IPv4 and a /64 of IPv6, or what node-cidr-mask-size (with two ranges: "
    "node-cidr-mask-size-ipv4 and -ipv6) in controllerManager.extraArgs sets",
    "Networking.serviceSubnet": "the services' range, or one of each IP family: "
    "`10.96.0.0/12,fd00:96::/112`; the tenth address of the first is the DNS server's",
    "Networking.dnsDomain": "the suffix of all names in the cluster",
    "Networking.flannelMode": "how flannel writes its packet rules; an adopted cluster keeps its mode",
    "Networking.mtu": "the MTU of pods; by default that of each machine's interface, less 50 bytes for VXLAN",
    "ClusterSpec.hosts": "the machines of the fleet, where there is no Ansible inventory",
    "ClusterSpec.hooks": "Ansible playbooks that `kubeboot up` runs, once on each machine",
    "Hooks.before_host": "before kubeboot changes anything on the machine",
    "Hooks.after_host": "after all changes on the machine",
    "Hooks.before_init": "on the first control plane alone, before the cluster is made",
    "Hooks.after_init": "once for the cluster, on the first control plane, once it exists",
    "Hooks.before_reset": "before `up` or `down` resets a machine",
    "HostEntry.name": "the name of the machine and its Node",
    "HostEntry.role": "its role",
    "HostEntry.address": "the address for the other machines; default: that of its default route",
    "HostEntry.ssh": "SSH settings",
    "HostEntry.labels": "labels of its Node",
    "HostEntry.taints": "taints of its Node; default: those of its role",
    "HostEntry.criSocket": "the socket of its own container runtime; default: `node.criSocket`",
    "SshOptions.host": "name or address to connect to; default: `address`, else the name",
    "SshOptions.user": "the user to log in as; users other than root need sudo",
    "SshOptions.port": "SSH port",
    "SshOptions.keyFile": "private key",
    "SshOptions.hostKey": "its public host key, or the fingerprint (`SHA256:…`): no other is trusted",
    "SshOptions.jump": "the jump hosts, [user@]host[:port], separated by commas",
    "SshOptions.options": "options of ssh_config",
    "SshOptions.local": "whether this is the machine that kubeboot runs on",
    "Component.extraArgs": "additional flags, which override kubeboot's; a name may be repeated",
    "Component.extraEnvs": "environment variables of the container; their values are stored in Secret "
    "kube-system/kubeboot-environment",
    "Component.extraVolumes": "files and directories of the machine to mount into the container",
    "Component.featureGates": "feature gates of this component, over the shared ones (etcd has its own)",
    "ApiServer.certSANs": "additional names and addresses in its certificate",
    "ApiServer.bindPort": "its port on every control plane",
    "ApiServer.encryptSecrets": "encrypt Secrets in etcd; cannot be changed later",
    "ApiServer.verifyKubelets": "accept only kubelets with a certificate of the cluster",
    "Etcd.external": "an external etcd",
    "ExternalEtcd.endpoints": "client URLs of its members, `https://HOST:2379`",
    "ExternalEtcd.httpEndpoints": "URLs of its HTTP requests, if they differ",
    "ExternalEtcd.caFile": "the CA of its server certificates",
    "ExternalEtcd.certFile": "the API servers' client certificate",
    "ExternalEtcd.keyFile": "its private key",
    "Etcd.dataDir": "the data directory, for etcd alone",
    "Etcd.serverCertSANs": "additional names in its server certificate",
    "Etcd.peerCertSANs": "additional names in its peer certificate",
    "Etcd.snapshots": "snapshots by schedule",
    "Snapshots.enabled": "whether they are made",
    "Snapshots.schedule": "when, in UTC, in the syntax of a CronJob",
    "Snapshots.keep": "how many each machine keeps",
    "Snapshots.maxAgeDays": "remove older ones, but never the newest; 0: the number alone counts",
    "Snapshots.directory": "where they are, on each machine",
    "Snapshots.recipients": "age or SSH public keys; each snapshot then becomes a complete, encrypted backup",
    "Etcd.defragmentation": "automatic defragmentation",
    "Defragmentation.enabled": "whether members are defragmented automatically",
    "Defragmentation.schedule": "when their free space is checked, in UTC, in the syntax of a CronJob",
    "Defragmentation.minFreeMegabytes": "the space that defragmenting a member must free, in MiB",
    "Defragmentation.minFreePercent": "the share of its database that this must be",
    "Snapshots.s3": "a bucket that gets a copy of each",
    "Snapshots.command": 'a shell command for each new snapshot, whose path is `"$1"`',
    "ObjectStore.endpoint": "its URL, `https://HOST[:PORT]`",
    "ObjectStore.bucket": "the bucket, which exists",
    "ObjectStore.region": "the bucket's region",
    "ObjectStore.folder": "the beginning of the objects' names; the machine's name follows",
    "ObjectStore.caFile": "the CA of its certificate, if the machines do not trust it",
    "ObjectStore.credentialsFile": "the file with the access key",
    "LoadBalancer.mode": "where it runs",
    "LoadBalancer.virtualIP": "an IP address that moves to another machine when one fails",
    "VirtualIp.address": "an unused address in the machines' network; the default endpoint",
    "VirtualIp.routerId": "the VRRP router id, unique in that network; by default derived from the address",
    "VirtualIp.peers": "for networks without multicast; fixes the group to these machines",
    "LoadBalancer.port": "on all addresses of control planes, 127.0.0.1 of workers; the next port too",
    "Certificates.algorithm": "of all keys",
    "Certificates.validityDays": "of certificates",
    "Certificates.caValidityDays": "of CAs",
    "Artifacts.bundle": "a bundle with all artifacts; nothing is downloaded",
    "Artifacts.directory": "a directory with all artifacts",
    "Artifacts.imageRepository": "the repository of Kubernetes' images",
    "Artifacts.mirrors": "for the beginning of a URL, its mirrors in order",
    "Artifacts.caFile": "additional CAs for downloads",
    "Artifacts.credentialsFile": "a file with passwords for downloads",
    "Artifacts.lockFile": "your own lock file: versions, URLs, checksums",
    "Artifacts.cacheDir": "the cache of downloads",
    "Artifacts.locked": "refuse artifacts without a checksum in a lock file",
    "Artifacts.delivery": "how `up` delivers files: one by one, the bundle once, or fetched by the machines",
    "Registry.host": "the registry in image names, or `_default` for all others",
    "Registry.server": "replaces the registry for images that no mirror has",
    "Registry.mirrors": "mirrors that are tried first, in order",
    "Registry.caFile": "the CA of its certificate",
    "NodeOptions.name": "the Node's name; by default the hostname",
    "NodeOptions.advertiseAddress": "the address for the other machines",
    "NodeOptions.ipv6Address": "the second address, in a dual-stack cluster; by default one of the same "
    "interface",
    "NodeOptions.criSocket": "the socket of your own container runtime; by default kubeboot installs "
    "containerd",
    "NodeOptions.labels": "labels of the Node",
    "NodeOptions.taints": "taints; an empty list means none; by default control planes get the usual one",
    "NodeOptions.kubeletExtraArgs": "flags of this machine's kubelet",
    "Taint.key": "its key",
    "Taint.value": "its value",
    "Taint.effect": "what it does to pods",
    "Argument.name": "the flag without dashes",
    "Argument.value": "its value, always a string",
    "Variable.name": "its name",
    "Variable.value": "its value",
    "HostPathMount.name": "the volume's name in the pod",
    "HostPathMount.hostPath": "the path on the machine",
    "HostPathMount.mountPath": "the path in the container",
    "HostPathMount.readOnly": "whether the container may not write to it",
    "HostPathMount.pathType": "as in a Pod's hostPath; with `File` a change of the file restarts the pod",
    "AuditLog.path": "the file, in a separate directory; `-` for the pod's log",
    "AuditLog.format": "of each line",
    "AuditLog.maxAgeDays": "how long old files are kept; 0: forever",
    "AuditLog.maxBackups": "how many old files are kept; 0: all",
    "AuditLog.maxSizeMegabytes": "maximum size of a file",
    "Audit.policy": "the policy, with its apiVersion and kind",
    "Audit.policyFile": "or a file with it",
    "Audit.log": "the log file",
    "Admission.config": "the AdmissionConfiguration, with its apiVersion and kind",
    "Admission.configFile": "or a file with it",
    "Dns.managed": "false: kubeboot neither installs nor upgrades CoreDNS, and the other fields are unused",
    "Dns.replicas": "number of pods",
    "Dns.upstream": "addresses of name servers for all other names; by default those of the machine",
    "Dns.extraCorefile": "server blocks that are added to the Corefile",
    "Dns.corefile": "the whole Corefile, instead of kubeboot's",
    "NetworkPolicies.enforced": "whether they are enforced; false where another component does it, "
    "which is the default of a new cluster with `podNetwork: none`",
    "NetworkPolicies.whenDown": "they are refused, or allowed whatever the policies say",
    "Containerd.httpProxy": "proxy for http://",
    "Containerd.httpsProxy": "proxy for https://",
    "Containerd.noProxy": "names, addresses and ranges without a proxy, besides the cluster's own",
    "Patch.target": "what to patch",
    "Patch.type": "the type of the patch",
    "Patch.patch": "the patch, as YAML or JSON text",
    "AddonTemplates.directory": "a directory with a directory for each addon",
    "AddonTemplates.inline": "addons by name, instead of a directory",
    "AddonTemplate.description": "the content of addon.yaml",
    "AddonTemplate.objects": "the text of objects.yaml.j2",
    "Patches.directory": "a directory of files named TARGET[SUFFIX][+TYPE].yaml or .json, in their order",
    "Patches.inline": "inline patches, applied after those of the directory",
}
"""By model and field name in the file. ApiServer and Etcd inherit the fields of Component."""


def describe_field(model: str, field: str) -> str:
    """The description of a field; KeyError if it has none."""
    return DESCRIPTIONS.get(f"{model}.{field}") or DESCRIPTIONS[f"Component.{field}"]
