"""Converts a spec to a configuration document, and builds the JSON Schema of such documents."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kubeboot.base.quoting import arg
from kubeboot.config import new_cluster, syntax
from kubeboot.config.layers import RunSettings
from kubeboot.config.spec import API_VERSION, ClusterSpec

KIND = "Cluster"
_HEAD = {"apiVersion": API_VERSION, "kind": KIND}


def to_full_document(spec: ClusterSpec) -> dict[str, Any]:
    """Return a Cluster document with all fields that have a value, including defaults."""
    applied = {"ssh"} if spec.hosts else None  # It would return to a host that has declined it with null.
    return {**_HEAD, **spec.model_dump(mode="json", by_alias=True, exclude_none=True, exclude=applied)}


def to_document(spec: ClusterSpec) -> dict[str, Any]:
    """Return a Cluster document with only the fields that were set."""
    return {**_HEAD, **spec.model_dump(mode="json", by_alias=True, exclude_unset=True)}


def suggest_flags(run: RunSettings) -> list[str]:
    """Return the flag that replaces each run setting of kubeadm's documents with a Cluster document."""
    ttl = syntax.format_duration(run.token_ttl) if run.token_ttl else "0"
    wait = syntax.format_duration(run.discovery_timeout) if run.discovery_timeout else "0"
    table: tuple[tuple[str, object, str], ...] = (
        ("the bootstrap token", run.token, "run init or join with --token-file"),
        ("the token's lifetime", run.token_ttl, f"run init with --token-ttl {arg(ttl)}"),
        (
            "skipPhases",
            run.skip_phases,
            f"run init or join with --skip-phases {arg(','.join(run.skip_phases))}",
        ),
        (
            "ignorePreflightErrors",
            run.ignore_preflight_errors,
            f"run init or join with --ignore-preflight-errors {arg(','.join(run.ignore_preflight_errors))}",
        ),
        ("dryRun", run.dry_run, "run init or join with --dry-run"),
        ("the API server's address", run.endpoint, f"use `kubeboot join {arg(run.endpoint)}`"),
        (
            "caCertHashes",
            run.ca_pins,
            f"run join with --discovery-token-ca-cert-hash {arg(','.join(run.ca_pins))}",
        ),
        ("the discovery timeout", run.discovery_timeout, f"run join with --wait {arg(wait)}"),
        ("controlPlane", run.control_plane, "run join with --control-plane"),
        ("certificateKey", run.certificate_key, "run init or join with --certificate-key-file"),
    )
    return [
        f"{name} is not part of a Cluster document: {fix}"
        for name, value, fix in table
        if value not in (None, (), False)
    ]


def json_schema() -> dict[str, Any]:
    """Return the JSON Schema of the values in a configuration file."""
    inner = ClusterSpec.model_json_schema(by_alias=True)
    new = new_cluster.with_defaults(ClusterSpec())
    _describe("ClusterSpec", inner["properties"], new)
    for name, model in inner["$defs"].items():
        _describe(name, model["properties"], new)
    head = {name: {"const": value, "title": name} for name, value in _HEAD.items()}
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        **inner,
        "title": f"{API_VERSION} {KIND}",
        "properties": {**head, **inner["properties"]},
        "required": list(_HEAD),
    }


def editor_schema() -> dict[str, Any]:
    """Return the schema for editors, which also allows `null` to remove a section, setting or key."""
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


def _describe(model: str, properties: dict[str, Any], new: ClusterSpec) -> None:
    """Add each field's description, and its default in a new cluster where that is not the model's."""
    sections = (each for each in (new, *dict(new).values()) if type(each).__name__ == model)
    defaults = next((each.model_dump(by_alias=True, exclude_unset=True) for each in sections), {})
    for field, shape in properties.items():
        shape["description"] = describe_field(model, field)
        if field in defaults and "$ref" not in shape:
            shape["default"] = defaults[field]


# Descriptions of all fields, for the JSON Schema and the reference.

DESCRIPTIONS: Mapping[str, str] = {
    "ClusterSpec.clusterID": "the ID of this file's cluster, or of one that this cluster has replaced",
    "ClusterSpec.complete": "let `up` undo the settings that an earlier complete file has set and this one "
    "omits; only `up` and `plan` read this field; see [changing.md](changing.md#complete-files)",
    "ClusterSpec.clusterName": "the cluster's name in certificates and kubeconfigs",
    "ClusterSpec.kubernetesVersion": "the Kubernetes version; a minor version such as `1.37` means its "
    "pinned release",
    "ClusterSpec.controlPlaneEndpoint": "a stable `HOST[:PORT]` for all control planes; by default the first "
    "machine's haproxy",
    "ClusterSpec.profile": "the security profile: `default` is designed for audits, `hardened` also rejects "
    "some workloads, and `kubeadm` uses kubeadm's settings; an existing cluster keeps its profile",
    "ClusterSpec.saveMemory": "run control planes with smaller heaps; disabled with `profile: kubeadm`",
    "ClusterSpec.openFirewall": "allow the cluster's traffic in the machines' firewalls",
    "ClusterSpec.tuneResources": "fewer probes, a CPU request for kube-proxy, and `saveMemory` on all "
    "Nodes; disabled with `profile: kubeadm`",
    "ClusterSpec.compatibility": "let pods open 65536 files; with `profile: default`, also extend their "
    "tokens, and leave issuer discovery to RBAC; an existing cluster needs it set explicitly",
    "ClusterSpec.single": "create a single-machine cluster, whose control plane has no taint",
    "ClusterSpec.networking": "address ranges, the DNS domain, and the pod network",
    "ClusterSpec.apiServer": "kube-apiserver",
    "ClusterSpec.controllerManager": "kube-controller-manager",
    "ClusterSpec.scheduler": "kube-scheduler",
    "ClusterSpec.etcd": "etcd, on the control planes or external",
    "ClusterSpec.loadBalancer": "the load balancer of the API servers",
    "ClusterSpec.certificates": "keys and validity of certificates",
    "ClusterSpec.artifacts": "the sources of binaries and images",
    "ClusterSpec.registries": "the registries and mirrors from which containerd pulls workload images",
    "ClusterSpec.registryCredentialsFile": "a file with registry credentials for the kubelet",
    "ClusterSpec.featureGates": "feature gates of all Kubernetes components",
    "ClusterSpec.kubelet": "any field of KubeletConfiguration, overriding kubeboot's own, for all machines",
    "ClusterSpec.kubeProxy": "any field of KubeProxyConfiguration, overriding kubeboot's own",
    "ClusterSpec.dns": "CoreDNS",
    "ClusterSpec.networkPolicies": "the enforcement of NetworkPolicies",
    "ClusterSpec.oidc": "the issuers through which users log in",
    "ClusterSpec.audit": "the API server's audit log",
    "ClusterSpec.admission": "configuration of admission plugins",
    "ClusterSpec.containerd": "the proxies through which containerd reaches registries",
    "ClusterSpec.patches": "patches for manifests and component configs, as in kubeadm; viewers, workers and "
    "join tokens can read them, so keep passwords in files",
    "ClusterSpec.addons": "the enabled addons by name, each with its options; see [addons.md](addons.md)",
    "ClusterSpec.addonTemplates": "user-defined addons",
    "ClusterSpec.pools": "the settings of some machines, by the pool's name; see [pools.md](pools.md)",
    "ClusterSpec.node": "settings of the machine that the command runs on",
    "Networking.podNetwork": "the pod network; with `none` you install one yourself; cannot be changed later",
    "Networking.kubeProxy": "whether to run kube-proxy; set it to false if your own pod network implements "
    "Services; false with `podNetwork: cilium`; cannot be changed later",
    "Networking.ciliumPorts": "Cilium's ports between Nodes; kubeboot sets this field from the chart's "
    "values, for joining machines",
    "Networking.podSubnet": "the pod range, or one range of each IP family: `10.244.0.0/16,fd00:244::/56`. "
    "With `podNetwork: none` there is no default, and Nodes then get no ranges. "
    "Each Node gets an IPv4 /24 and an IPv6 /64, unless controllerManager.extraArgs sets "
    "node-cidr-mask-size (with two ranges: node-cidr-mask-size-ipv4 and -ipv6)",
    "Networking.serviceSubnet": "the Service range, or one range of each IP family: "
    "`10.96.0.0/12,fd00:96::/112`; the cluster DNS gets the tenth address of the first range",
    "Networking.dnsDomain": "the suffix of all DNS names in the cluster",
    "Networking.flannelMode": "how flannel writes its packet rules; an adopted cluster keeps its mode",
    "Networking.mtu": "the MTU of pods; by default that of each machine's interface, less 50 bytes for VXLAN "
    "or 80 for WireGuard",
    "Networking.encryption": "how flannel encrypts pod traffic between Nodes; change it with `kubeboot up`",
    "Networking.restrictPorts": "accept traffic to unauthenticated internal ports only from the cluster's "
    "Nodes and pods; unless it is set, an older or adopted cluster restricts only VXLAN; "
    "`false` also opens that",
    "Networking.restrictMetrics": "let `restrictPorts` also cover the metrics of etcd and kube-proxy; an "
    "existing cluster needs it set explicitly",
    "Networking.restrictVxlan": "restrict UDP 8472 of a pod network that you install, unless "
    "`restrictPorts` is false; true in a new cluster with such a network, whereas in an older or adopted "
    "one, `up` fails last until it is set",
    "Networking.blockMetadata": "keep pods from the cloud's metadata service on all Nodes, or on none; by "
    "default on those whose [user data has secrets](cloud-init.md#the-metadata-service)",
    "Networking.metadataAddresses": "the IP addresses of the metadata service; by default those of the "
    "common clouds",
    "Networking.trustedRanges": "further ranges that may reach the restricted ports, in CIDR notation; "
    "with your own pod network, or Cilium's native routing, `podSubnet` may too",
    "ClusterSpec.ssh": "SSH settings for all `hosts`",
    "SshDefaults.user": "the user to log in as",
    "SshDefaults.port": "SSH port",
    "SshDefaults.keyFile": "private key; `kubeboot up --from HOST` resolves it in the working directory",
    "SshDefaults.jump": "the jump hosts",
    "SshDefaults.options": "options of ssh_config",
    "ClusterSpec.hosts": "the cluster's machines, if there is no Ansible inventory",
    "ClusterSpec.hooks": "Ansible playbooks that `kubeboot up` runs, once on each machine",
    "Hook.playbook": "the path of the playbook",
    "Hook.inputs": "files, directories and patterns such as `vars/**/*.yml`, relative to this file",
    "Hook.env": "the names of environment variables, whose values are kept secret",
    "Hooks.before_host": "runs before kubeboot changes anything on the machine",
    "Hooks.after_host": "runs after all changes on the machine",
    "Hooks.before_init": "runs only on the first control plane, before the cluster is created",
    "Hooks.after_init": "runs once on the first control plane, after the cluster is created",
    "Hooks.before_reset": "runs before `up` or `down` resets a machine",
    "HostEntry.name": "the name of the machine and its Node",
    "HostEntry.role": "the machine's role",
    "HostEntry.address": "the address at which other machines reach it; default: the address from which it "
    "reaches the cluster",
    "HostEntry.ssh": "SSH settings",
    "HostEntry.labels": "labels of the machine's Node",
    "HostEntry.taints": "taints of the machine's Node; default: the taints of its role",
    "HostEntry.criSocket": "the socket of a user-managed container runtime; default: `node.criSocket`",
    "HostEntry.pools": "the machine's pools, of which a later one takes precedence",
    "MachineSettings.kubelet": "fields of KubeletConfiguration, which override the cluster's",
    "MachineSettings.sysctls": "kernel parameters, such as `vm.max_map_count`",
    "MachineSettings.modules": "kernel modules to load, also after a reboot",
    "MachineSettings.packages": "packages to install, with `kubeboot up --install-packages`",
    "MachineSettings.services": "systemd units to enable and start",
    "MachineSettings.files": "files to write",
    "Pool.labels": "labels of the pool's Nodes",
    "Pool.taints": "taints of the pool's Nodes, in addition to those of their role",
    "Pool.maxUnavailable": "how many of the pool's machines maintenance disrupts at once: a number or a "
    "percentage, which is at least one machine",
    "Pool.healthCheck": "a shell command that must succeed before each of the pool's machines is disrupted",
    "MachineFile.path": "the absolute path on the machine",
    "MachineFile.content": "the file's text, which is not secret",
    "MachineFile.fromFile": "a file on the workstation with the content, which is secret",
    "MachineFile.fromEnv": "a variable on the workstation with the content, which is secret",
    "MachineFile.mode": 'the permissions; default: `"0644"` for `content`, and otherwise `"0600"`',
    "MachineFile.owner": "the user and group",
    "MachineFile.restart": "a systemd unit to restart when the file changes, unless it is stopped",
    "SshOptions.host": "name or address to connect to; default: `address`, else the name",
    "SshOptions.user": "the user to log in as; users other than root need sudo",
    "SshOptions.port": "SSH port",
    "SshOptions.keyFile": "private key",
    "SshOptions.hostKey": "the machine's public host key or its fingerprint (`SHA256:…`); no other key is "
    "trusted",
    "SshOptions.jump": "the jump hosts, [user@]host[:port], separated by commas",
    "SshOptions.options": "options of ssh_config",
    "SshOptions.local": "whether this is the machine that kubeboot runs on",
    "Component.extraArgs": "additional flags, which override kubeboot's; a name may be repeated",
    "Component.extraEnvs": "environment variables of the container; viewers and workers can read them in the "
    "mirror pod, so keep passwords in files",
    "Component.extraVolumes": "files and directories of the machine to mount into the container",
    "Component.featureGates": "feature gates of this component, which override the shared ones (etcd has "
    "separate gates)",
    "ApiServer.certSANs": "additional names and addresses in the API server's certificate",
    "ApiServer.bindPort": "the API server's port on every control plane",
    "ApiServer.encryptSecrets": "encrypt Secrets in etcd; cannot be changed later",
    "ApiServer.verifyKubelets": "accept only kubelets whose serving certificate is signed by the cluster CA",
    "Etcd.external": "an external etcd",
    "ExternalEtcd.endpoints": "client URLs of the etcd members, `https://HOST:2379`",
    "ExternalEtcd.httpEndpoints": "URLs for HTTP requests to etcd, if they differ from `endpoints`",
    "ExternalEtcd.caFile": "the CA that signs the etcd server certificates",
    "ExternalEtcd.certFile": "the API servers' client certificate",
    "ExternalEtcd.keyFile": "the private key of the client certificate",
    "Etcd.dataDir": "the data directory, which must be dedicated to etcd",
    "Etcd.serverCertSANs": "additional names in the etcd server certificate",
    "Etcd.peerCertSANs": "additional names in the etcd peer certificate",
    "Etcd.snapshots": "scheduled snapshots",
    "Snapshots.enabled": "whether scheduled snapshots are taken",
    "Snapshots.schedule": "the schedule, in CronJob syntax and in UTC",
    "Snapshots.keep": "the number of snapshots that each machine keeps",
    "Snapshots.maxAgeDays": "delete snapshots older than this, except for the newest; 0: no age limit",
    "Snapshots.directory": "the directory for snapshots on each machine; after a change, earlier snapshots "
    "stay in the old one",
    "Snapshots.recipients": "age or SSH public keys; each snapshot then becomes a complete, encrypted "
    "backup, and `backup create` needs no passphrase",
    "Etcd.defragmentation": "automatic defragmentation",
    "Defragmentation.enabled": "whether members are defragmented automatically",
    "Defragmentation.schedule": "the schedule for checking reclaimable space, in CronJob syntax and in UTC",
    "Defragmentation.minFreeMegabytes": "defragment a member only if that frees at least this many MiB",
    "Defragmentation.minFreePercent": "defragment a member only if that frees at least this percentage of "
    "its database",
    "Snapshots.s3": "an S3 bucket to which each snapshot is copied; needs `recipients`",
    "Snapshots.command": 'a shell command for each new snapshot, whose path is `"$1"`; needs `recipients`',
    "ObjectStore.endpoint": "the URL of the object store, `https://HOST[:PORT]`",
    "ObjectStore.bucket": "the name of an existing bucket",
    "ObjectStore.region": "the bucket's region",
    "ObjectStore.folder": "the prefix of the object keys, which is followed by the machine's name",
    "ObjectStore.caFile": "the CA of the object store's certificate, if the machines do not trust it already",
    "ObjectStore.credentialsFile": "the file with the access key",
    "LoadBalancer.mode": "where the load balancer runs",
    "LoadBalancer.virtualIP": "an IP address that moves to another machine when one fails",
    "VirtualIp.address": "an unused address in the machines' network, which becomes the default endpoint",
    "VirtualIp.routerId": "the VRRP router id, unique in that network; by default derived from the address",
    "VirtualIp.peers": "the unicast peers for networks without multicast; only these machines can take part",
    "LoadBalancer.port": "haproxy's port, on all addresses of control planes and on 127.0.0.1 of workers; "
    "haproxy also uses the next port",
    "Certificates.algorithm": "the algorithm of all keys, unless `serviceAccountAlgorithm` is set",
    "Certificates.serviceAccountAlgorithm": "the algorithm of a new key for ServiceAccount tokens; it "
    "defaults to `algorithm` if you set that, and in an existing cluster",
    "Certificates.validityDays": "the validity period of certificates",
    "Certificates.caValidityDays": "the validity period of CA certificates",
    "Artifacts.bundle": "a bundle with all artifacts; nothing is downloaded",
    "Artifacts.bundleKeyFile": "a file with SSH public keys, one of which must have signed the bundle; "
    "without a bundle, kubeboot warns and downloads as usual",
    "Artifacts.directory": "a directory with all artifacts",
    "Artifacts.imageRepository": "the repository of the Kubernetes images",
    "Artifacts.versions": "maps a pinned project other than Kubernetes and Cilium, such as `runc`, to the "
    "version to use instead; it stays, even in upgrades, until you set it to `null`",
    "Artifacts.mirrors": "maps a URL prefix to its mirrors, which are tried in order",
    "Artifacts.caFile": "additional CAs for downloads",
    "Artifacts.credentialsFile": "a file with passwords for downloads",
    "Artifacts.lockFile": "your own lock file: versions, URLs, checksums",
    "Artifacts.cacheDir": "the cache of downloads",
    "Artifacts.locked": "refuse artifacts without a checksum in a lock file",
    "Artifacts.delivery": "whether machines download their files, or get them from the workstation",
    "Registry.host": "the registry in image names, or `_default` for all others",
    "Registry.server": "replaces the registry for images that no mirror has",
    "Registry.mirrors": "mirrors that are tried first, in order",
    "Registry.caFile": "the CA of the registry's certificate",
    "NodeOptions.name": "the Node's name; by default the hostname",
    "NodeOptions.advertiseAddress": "the address at which other machines reach this one",
    "NodeOptions.ipv6Address": "the second address in a dual-stack cluster; by default an address of the "
    "same interface",
    "NodeOptions.criSocket": "the socket of your own container runtime; by default kubeboot installs "
    "containerd",
    "NodeOptions.labels": "labels of the Node",
    "NodeOptions.taints": "taints of the Node; an empty list means none; by default control planes get the "
    "standard taint",
    "NodeOptions.kubeletExtraArgs": "flags of this machine's kubelet",
    "Taint.key": "the taint's key",
    "Taint.value": "the taint's value",
    "Taint.effect": "the taint's effect on pods",
    "Argument.name": "the flag's name, without leading dashes",
    "Argument.value": "the flag's value, always a string",
    "Variable.name": "the variable's name",
    "Variable.value": "the variable's value",
    "HostPathMount.name": "the volume's name in the pod",
    "HostPathMount.hostPath": "the path on the machine",
    "HostPathMount.mountPath": "the path in the container",
    "HostPathMount.readOnly": "whether the volume is mounted read-only",
    "HostPathMount.pathType": "as in a Pod's hostPath; with `File` a change of the file restarts the pod",
    "AuditLog.path": "the file, in a separate directory; `-` for the pod's log",
    "AuditLog.format": "the format of each log line",
    "AuditLog.maxAgeDays": "how long old files are kept; 0: forever",
    "AuditLog.maxBackups": "how many old files are kept; 0: all",
    "AuditLog.maxSizeMegabytes": "maximum size of a file",
    "Audit.policy": "the policy, with its apiVersion and kind",
    "Audit.policyFile": "a file with the policy, instead of `policy`",
    "Audit.log": "the log file",
    "Admission.config": "the AdmissionConfiguration, with its apiVersion and kind",
    "Admission.configFile": "a file with the AdmissionConfiguration, instead of `config`",
    "OidcIssuer.issuerURL": "the tokens' exact claim `iss`",
    "OidcIssuer.audiences": "the accepted client IDs",
    "OidcIssuer.usernameClaim": "the claim with the user name",
    "OidcIssuer.usernamePrefix": "prepended to the user name",
    "OidcIssuer.groupsClaim": "the claim with the groups; empty for none",
    "OidcIssuer.groupsPrefix": "prepended to each group",
    "OidcIssuer.requiredClaims": "claims that must have these values",
    "OidcIssuer.certificateAuthority": "the issuer's CA as PEM text; by default the machine's CAs",
    "OidcIssuer.discoveryURL": "the discovery document, if it is not below `issuerURL`",
    "Dns.managed": "false: kubeboot neither installs nor upgrades CoreDNS, and the other fields are unused; "
    "cannot be changed later",
    "Dns.replicas": "number of pods",
    "Dns.upstream": "addresses of name servers for all other names; by default those of the machine",
    "Dns.wildcardDomains": "whether pods get [search domains with a wildcard](pod-network.md#search-domains);"
    " a new cluster drops them, whereas in an existing one, `up` fails last until this is set",
    "Dns.extraCorefile": "server blocks that are added to the Corefile",
    "Dns.corefile": "the whole Corefile, instead of kubeboot's",
    "NetworkPolicies.enforced": "whether kubeboot enforces NetworkPolicies; set it to false if another "
    "component does; false by default in a new cluster with `podNetwork: none`",
    "NetworkPolicies.whenDown": "whether new connections are refused, or allowed regardless of the policies, "
    "while the policy enforcer is down; existing connections continue",
    "Containerd.httpProxy": "proxy for http://",
    "Containerd.httpsProxy": "proxy for https://",
    "Containerd.noProxy": "names, addresses and ranges that bypass the proxy, besides the cluster's own",
    "Patch.target": "the manifest or component config to patch",
    "Patch.type": "the type of the patch",
    "Patch.patch": "the patch, as YAML or JSON text",
    "AddonTemplates.directory": "a directory with a subdirectory for each addon",
    "AddonTemplates.inline": "addons by name, instead of a directory",
    "AddonTemplate.description": "the content of addon.yaml",
    "AddonTemplate.objects": "the text of objects.yaml.j2",
    "Patches.directory": "a directory of files named TARGET[SUFFIX][+TYPE].yaml or .json, applied in name "
    "order",
    "Patches.inline": "inline patches, applied after the patches from the directory",
}
"""By model and field name in the file. ApiServer and Etcd inherit the fields of Component."""


def describe_field(model: str, field: str) -> str:
    """Return the description of a field. Raise KeyError if it has none."""
    base = "MachineSettings" if model in ("HostEntry", "Pool") else "Component"
    return DESCRIPTIONS.get(f"{model}.{field}") or DESCRIPTIONS[f"{base}.{field}"]
