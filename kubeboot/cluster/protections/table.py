"""The table of everything that grants or withdraws access, or encrypts traffic.

A test requires each field of the Cluster file to be here, or to be declared as no protection.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from kubeboot.cluster.protections import credentials, objects, settings
from kubeboot.cluster.protections.objects import Objects
from kubeboot.cluster.protections.settings import Setting, grants_more, ranked
from kubeboot.cluster.protections.state import Comparison, Loss

_KUBELET = (
    "authentication", "authorization", "address", "readOnlyPort", "healthzBindAddress", "tlsMinVersion",
    "tlsCipherSuites", "serverTLSBootstrap", "rotateCertificates", "enableDebuggingHandlers",
    "enableProfilingHandler", "enableSystemLogHandler", "enableSystemLogQuery", "seccompDefault",
    "allowedUnsafeSysctls", "protectKernelDefaults", "podPidsLimit", "streamingConnectionIdleTimeout",
    "imagePullCredentialsVerificationPolicy", "featureGates",
)  # fmt: skip
_KUBE_PROXY = ("nodePortAddresses", "metricsBindAddress", "healthzBindAddress", "enableProfiling")
_UNSET = (None,)

SETTINGS = (
    Setting("networking.encryption", "WireGuard is off and pod traffic between Nodes is unencrypted",
            ranked("wireguard"), ("wireguard",), "kubeboot up --network-encryption {}"),
    Setting("networking.restrictPorts", "internal ports are open to machines that are not Nodes",
            ranked(True), (True,), "kubeboot up --restrict-ports={}"),
    Setting("networking.restrictMetrics", "the metrics ports are not restricted", ranked(True)),
    Setting("networking.restrictVxlan", "UDP port 8472 is not restricted", ranked(True)),
    Setting("networking.blockMetadata", "pods may read the user data", ranked(None, True)),
    Setting("networking.metadataAddresses", "pods are kept only from the earlier addresses"),
    Setting("networking.trustedRanges", "these sources reach the internal ports", grants_more, _UNSET),
    Setting("openFirewall", "the machines' firewalls admit the cluster's ports", grants_more, _UNSET),
    Setting("networkPolicies.enforced", "kubeboot does not enforce NetworkPolicies",
            ranked(True), (True,), "kubeboot up --network-policies={}"),
    Setting("networkPolicies.whenDown", "all traffic passes while enforcement is down",
            ranked("refuse"), ("refuse",)),
    Setting("profile", "the stricter profile's settings do not apply",
            ranked("default", "hardened"), ("hardened",), "kubeboot up --profile {}"),
    Setting("compatibility", "the tokens of pods can stay valid for a year",
            lambda restored, current: bool(restored) and current is False),
    Setting("oidc", "the API servers trust these OIDC issuers as before", grants_more, _UNSET),
    Setting("apiServer.verifyKubelets", "the API servers do not verify kubelets", ranked(True), (True,)),
    Setting("etcd.snapshots.recipients", "those keys, and no others, decrypt new backups"),
    Setting("etcd.snapshots.s3", "snapshots are copied to the earlier destination", grants_more),
    Setting("etcd.snapshots.command", "snapshots are copied to the earlier destination", grants_more),
    Setting("registries", "images come from the earlier servers"),
    Setting("artifacts.imageRepository", "images come from the earlier server"),
    Setting("containerd", "images are pulled through the earlier proxies"),
    Setting("certificates", "new certificates get the earlier algorithm and validity"),
    Setting("audit.policy", "the earlier rules decide what is logged"),
    Setting("addons.gateway.nodeAddresses", "the gateway listens on the Nodes' addresses", grants_more),
    Setting("addons.gateway.publicAddresses", "the gateway listens on these addresses", grants_more),
    Setting("addons.gateway.certificates", "the gateway serves HTTPS only as before"),
    Setting("addons.metallb.addresses", "Services are reachable at these addresses", grants_more),
    *map(Setting, ("admission.config", "patches.inline", "featureGates")),
    *(Setting(f"{component}.{name}")
      for component in ("apiServer", "controllerManager", "scheduler", "etcd")
      for name in ("extraArgs", "extraVolumes", "featureGates")),
    *(Setting(f"kubelet.{name}") for name in _KUBELET),
    *(Setting(f"kubeProxy.{name}") for name in _KUBE_PROXY),
)  # fmt: skip

OBJECTS = (
    Objects("clusterrolebindings", grants=True, fields=(2, 3)),
    Objects("rolebindings", grants=True, fields=(2, 3)),
    Objects("clusterroles", grants=True),
    Objects("roles", grants=True),
    Objects("serviceaccounts", grants=True, fields=()),
    Objects("networkpolicies", grants=True, restricts=True),
    Objects("validatingadmissionpolicies", restricts=True),
    Objects("validatingadmissionpolicybindings", restricts=True),
    Objects("validatingwebhookconfigurations", restricts=True, fields=()),
)


def _unknown_changes(data: Comparison) -> Iterator[Loss]:
    if not data.is_complete:
        yield Loss(
            "kubeboot cannot see all changes since the data was saved; afterwards, apply your current "
            "Cluster file with `kubeboot up`, repeat later changes to RBAC objects, policies and Secrets, "
            "and run `kubeboot node remove NAME` for each machine that joined later and was removed",
            condition="if there were any",
        )


PROTECTIONS: tuple[tuple[str, Callable[[Comparison], Iterable[Loss]]], ...] = (
    ("tokens", credentials.bootstrap_tokens),
    ("personal-access", credentials.personal_kubeconfigs),
    ("load-balancer-tokens", credentials.load_balancer_tokens),
    ("removed-nodes", credentials.removed_machines),
    ("published-authorities", credentials.published_authorities),
    *((each.resource, each) for each in OBJECTS),
    ("pod-security", objects.pod_security),
    ("pod-network", settings.pod_network),
    *((each.path, each) for each in SETTINGS),
    ("addons", settings.disabled_addons),
    ("keys", credentials.retired_keys),
    ("administrators", credentials.admin_kubeconfigs),
    ("unknown", _unknown_changes),
)
"""In the order in which to reinstate them: a switch or a rotation would wait for a removed Node."""
