"""Validation refuses the settings that Kubernetes components would refuse, and accepts those they accept."""

from __future__ import annotations

import re
from typing import Any

import pytest
import yaml

from kubeboot.config import component_schema, versions
from kubeboot.config.problems import ConfigProblems
from kubeboot.config.rules import control_plane
from tests.config.support import load
from tests.every import every

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\n"


def problems(text: str) -> list[str]:
    try:
        load(HEAD + text)
    except ConfigProblems as error:
        return [re.sub(r"^<stdin>:\d+: ", "", str(problem)) for problem in error.problems]
    return []


def flag(section: str, name: str, value: str) -> str:
    arguments = [{"name": name, "value": value}]
    field = {"node": "kubeletExtraArgs"}.get(section, "extraArgs")
    return str(yaml.safe_dump({section: {field: arguments}}))


def policy(fields: str) -> str:
    return f"audit: {{policy: {{apiVersion: audit.k8s.io/v1, kind: Policy, {fields}}}}}"


KUBELET = [
    ("kubeReserved: {cpu: 1}", "kubeReserved.cpu: must be a string, but `1` is a number in YAML"),
    ("evictionHard: {nodefs.available: 10}", 'is a number in YAML (quote it: "10")'),
    ("maxPods: '200'", "must be a whole number, but `200` is a string in YAML (remove the quotes)"),
    ("failSwapOn: 'false'", "must be true or false, but `false` is a string in YAML (remove the quotes)"),
    ("eventBurst: 3000000000", "must be a whole number, but `3000000000` is out of range"),
    ("authentication: {anonymus: {enabled: true}}", "unknown field (did you mean `anonymous`?)"),
    ("syncFrequency: 1d", "must be a duration like 30s, 5m or 1h30m"),
    ('shutdownGracePeriod: "30"', "must be a duration like 30s, 5m or 1h30m"),
    ("enforceNodeAllocatable: [pods, system-reserved]\n  systemReserved: {cpu: 100m, memory: 200Mi}",
     "`system-reserved` needs systemReservedCgroup"),
    ("enforceNodeAllocatable: [pods, kube-reserved]\n  kubeReserved: {cpu: 200m}",
     "`kube-reserved` needs kubeReservedCgroup"),
    ("enforceNodeAllocatable: [pod]", "may contain only pods, system-reserved"),
    ("enforceNodeAllocatable: [none, pods]", "`none` cannot be combined with other values"),
    ("cpuManagerPolicy: static", "the static CPU manager needs CPU time that is reserved"),
    ("cpuManagerPolicy: Static", "`Static` is not one of none, static (did you mean `static`?)"),
    ("memoryManagerPolicy: Static", "the static memory manager needs reservedMemory"),
    ("evictionHard: {memory.available: 100MB}", "must be a quantity like 500Mi, or a percentage like 10%"),
    ("evictionHard: {memory.availabel: 100Mi}", "did you mean `memory.available`?"),
    ("evictionSoft: {memory.available: 1Gi}", "evictionSoft.memory.available: needs a grace period"),
    ("systemReserved: {gpu: '1'}", "`gpu` is not allowed here"),
    ("imageGCHighThresholdPercent: 75",
     "imageGCHighThresholdPercent, 75, must be higher than imageGCLowThresholdPercent, 80"),
    ("imageGCLowThresholdPercent: 90", "imageGCHighThresholdPercent, 85, must be higher"),
    ("shutdownGracePeriodCriticalPods: 10s", "must not be longer than shutdownGracePeriod, 0s"),
    ("containerLogMaxFiles: 1", "must be at least 2, but is `1`"),
    ("containerLogMaxSize: 10MB", "`10MB` is not a quantity"),
    ("memorySwap: {swapBehavior: UnlimitedSwap}", "`UnlimitedSwap` is not one of NoSwap, LimitedSwap"),
    ("serializeImagePulls: true\n  maxParallelImagePulls: 5", "keep one of them"),
    ("oomScoreAdj: -2000", "must be at least -1000"),
    ("tlsMinVersion: TLS12", "is not one of VersionTLS10"),
    ("tlsCipherSuites: [TLS_AES]", "does not support cipher suite `TLS_AES`"),
    ("crashLoopBackOff: {maxContainerRestartPeriod: 10s}\n  featureGates: {AllBeta: false}",
     "requires the feature gate KubeletCrashLoopBackOffMax, which is disabled"),
    ("serverTLSBootstrap: true\n  featureGates: {AllBeta: false}",
     "requires the feature gate RotateKubeletServerCertificate, which is disabled"),
    ("maxPods: 500", "a node's /24 has only 253 addresses for pods"),
]  # fmt: skip


@every(("settings", "words"), KUBELET, ids=lambda text: text.split("\n")[0][:40])
def test_settings_that_make_the_kubelet_exit_are_refused(settings: str, words: str) -> None:
    (found,) = problems(f"kubelet:\n  {settings}\n")
    assert found.startswith("kubelet.") and words in found


ACCEPTED = """\
- {serializeImagePulls: true}
- {maxParallelImagePulls: 5}
- {kubeReserved: {cpu: "1", memory: 1Gi, ephemeral-storage: 1e9, pid: "1000"}}
- {evictionHard: {memory.available: 5%, nodefs.available: 100Mi, imagefs.inodesFree: "5%"}}
- {evictionSoft: {memory.available: 1Gi}, evictionSoftGracePeriod: {memory.available: 1m30s}}
- {enforceNodeAllocatable: [pods, system-reserved], systemReservedCgroup: /s, systemReserved: {cpu: 1m}}
- {enforceNodeAllocatable: []}
- {cpuManagerPolicy: static, kubeReserved: {cpu: 500m}}
- {cpuManagerPolicy: static, reservedSystemCPUs: "0"}
- {cpuManagerPolicy: static, reservedSystemCPUs: 0-1}
- memoryManagerPolicy: Static
  kubeReserved: {memory: 412Mi}
  reservedMemory: [{numaNode: 0, limits: {memory: 512Mi}}]
- {syncFrequency: 0s, imageMaximumGCAge: 0s, shutdownGracePeriod: 30s, shutdownGracePeriodCriticalPods: 10s}
- {imageGCHighThresholdPercent: 75, imageGCLowThresholdPercent: 0}
- {maxPods: 253, podPidsLimit: -1, oomScoreAdj: -999, memorySwap: {}, nodeStatusMaxImages: -1}
- {logging: {flushFrequency: 5s, verbosity: 4}}
- {logging: {flushFrequency: 5000000000, format: json, vmodule: []}}
- {featureGates: {AllAlpha: false, UserNamespacesSupport: true}}
- {featureGates: {AllBeta: false}, serverTLSBootstrap: false}
- {tracing: {endpoint: "localhost:4317", samplingRatePerMillion: 100}}
- {tlsMinVersion: VersionTLS13, tlsCipherSuites: [TLS_AES_128_GCM_SHA256]}
- {authentication: {webhook: {cacheTTL: 1m}}, authorization: {webhook: {cacheAuthorizedTTL: .5h}}}
"""


@pytest.mark.parametrize("minor", versions.RELEASES)
@every("settings", yaml.safe_load(ACCEPTED), ids=str)
def test_valid_kubelet_settings_are_accepted(minor: int, settings: dict[str, Any]) -> None:
    assert problems(yaml.safe_dump({"kubernetesVersion": f"v1.{minor}.0", "kubelet": settings})) == []


OTHERS = [
    ("apiServer: {verifyKubelets: true}\nkubelet: {featureGates: {AllBeta: false}}",
     "the feature gate RotateKubeletServerCertificate is disabled"),
    ("kubeProxy: {conntrack: {udpTimeout: 60s}}", "kubeProxy.conntrack.udpTimeout: cannot be changed"),
    ("kubeProxy: {conntrack: {tcpBeLiberal: true}}", "set the sysctl on the machines"),
    ("kubeProxy: {conntrack: {udpStreamTimeout: 60s}}", "set the sysctl on the machines"),
    ("kubeProxy: {nftables: {syncPeriod: 30}}", "must be a duration"),
    ("kubeProxy: {nodePortAddresses: [10.0.0.1]}", "must be ranges like 10.0.0.0/24"),
    ("kubeProxy: {metricsBindAddress: all}", "`all` is not an address with a port"),
    ("featureGates: {UserNamespaces: true}", "did you mean `UserNamespacesSupport`?"),
    ("featureGates: {SidecarContainers: true}",
     "v1.37 has no feature gate of this name; it exists in v1.36, where it is always true"),
    ("featureGates: {NodeSwap: false}", "is always true in v1.37"),
    (flag("scheduler", "feature-gates", "NodeSwap=false"), "NodeSwap: is always true in v1.37"),
    (flag("node", "pod-infra-container-image", "x"), "kubelet v1.37 has no flag --pod-infra-container-image"),
    (flag("apiServer", "audit-log-maxsiz", "1"), "did you mean `audit-log-maxsize`?"),
    (flag("apiServer", "max-requests-inflight", "many"), "must be a whole number, but is `many`"),
    (flag("apiServer", "enable-admission-plugins", "NodeRestriction,PodSecurityPolicy"),
     "does not accept `PodSecurityPolicy`"),
    (flag("apiServer", "runtime-config", "api/all=true,scheduling.k8s.io/v1alpha2/workloads=true"),
     "kube-apiserver v1.37 has no API scheduling.k8s.io/v1alpha2; it exists in v1.36"),
    (flag("etcd", "experimental-initial-corrupt-check", "true"),
     "etcd 3.7 has no flag --experimental-initial-corrupt-check (use etcd.featureGates.InitialCorruptCheck)"),
    (flag("etcd", "experimental-corrupt-check-time", "5h"), "(use `corrupt-check-time`)"),
    (flag("scheduler", "leader-elect", "yes"), "must be true or false, but is `yes`"),
    (flag("scheduler", "policy-config-file", "/x"), "kube-scheduler v1.37 has no flag --policy-config-file"),
    (flag("controllerManager", "pod-eviction-timeout", "1m"), "has no flag --pod-eviction-timeout"),
    (flag("controllerManager", "node-monitor-period", "1d"), "must be a duration"),
    (flag("controllerManager", "controllers", "bootstrapsigner,tokencleaner"), "add `*`"),
    (flag("controllerManager", "controllers", "*"),
     "needs these controllers: bootstrap-signer-controller, token-cleaner-controller"),
    (flag("controllerManager", "controllers", "*,bootstrapsigner,tokencleaner,-nodeipam"),
     "needs these controllers: node-ipam-controller"),
    (flag("controllerManager", "controllers", "*,bootstrapsigner,tokencleaner,-cronjobs"),
     "has no controller `cronjobs` (did you mean `cronjob`?)"),
    (policy("rules: [{level: metadata}]"),
     "audit.policy.rules[0].level: `metadata` is not one of None, Metadata, Request, RequestResponse "
     "(did you mean `Metadata`?)"),
    (policy("rules: [{levl: Metadata, level: None}]"),
     "audit.policy.rules[0].levl: unknown field (did you mean `level`?)"),
    (policy("omitStages: [Received], rules: [{level: None}]"),
     "`Received` is not one of RequestReceived"),
    ("admission: {config: {apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration, "
     "plugins: [{name: PodSecurity, path: podsecurity.yaml}]}}",
     "plugins[0].path: /etc/kubernetes/admission/podsecurity.yaml is not mounted"),
]  # fmt: skip


@every(("text", "words"), OTHERS, ids=lambda text: text.split("\n")[0][:60])
def test_invalid_settings_of_other_components_are_refused(text: str, words: str) -> None:
    (found,) = problems(text)
    assert words in found


@pytest.mark.parametrize(
    "text",
    [
        flag("controllerManager", "controllers", "*,bootstrap-signer-controller,token-cleaner-controller"),
        flag("controllerManager", "controllers", "*,bootstrapsigner,tokencleaner,-ttl-after-finished"),
        flag("controllerManager", "node-cidr-mask-size", "24"),
        flag("apiServer", "feature-gates", "kube:AllAlpha=false"),
        flag("apiServer", "v", "4"),
        flag("apiServer", "runtime-config", "api/beta=true,scheduling.k8s.io/v1alpha3=true"),
        flag("etcd", "corrupt-check-time", "5h"),
        f"kubernetesVersion: v1.36.0\n{flag('etcd', 'experimental-corrupt-check-time', '5h')}",
        flag("apiServer", "oidc-issuer-url", "https://login.example.org"),
        flag("apiServer", "tls-cipher-suites", "TLS_AES_128_GCM_SHA256,TLS_AES_256_GCM_SHA384"),
        flag("node", "max-pods", "100"),
        flag("node", "cloud-provider", "external"),
        "kubernetesVersion: v1.36.0\nfeatureGates: {SidecarContainers: true}",
        "kubeProxy: {conntrack: {tcpBeLiberal: false, udpTimeout: 0s}, nodePortAddresses: [10.0.0.0/24]}",
        "apiServer: {extraVolumes: [{name: p, hostPath: /srv/p, mountPath: /srv/p}]}\n"
        "admission: {config: {apiVersion: apiserver.config.k8s.io/v1, kind: AdmissionConfiguration, "
        "plugins: [{name: PodSecurity, path: /srv/p/podsecurity.yaml}]}}",
    ],
)
def test_valid_settings_of_other_components_are_accepted(text: str) -> None:
    assert problems(text) == []


@pytest.mark.parametrize("minor", versions.RELEASES)
def test_the_flags_and_controllers_in_the_rules_exist_in_every_version(minor: int) -> None:
    schema = component_schema.for_minor(minor)
    assert schema.version.startswith(f"v1.{minor}.")
    assert set(control_plane.REQUIRED_CONTROLLERS) <= set(schema.controllers)
    for rule in control_plane.FLAG_CONDITIONS:
        component = {
            "apiServer": "kube-apiserver",
            "controllerManager": "kube-controller-manager",
            "scheduler": "kube-scheduler",
        }[rule.section]
        assert rule.flag in schema.flags[component]
    assert set(control_plane.MANAGED_KUBELET_FLAGS) <= set(schema.flags["kubelet"])
