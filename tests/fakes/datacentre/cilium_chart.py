"""Takes the place of Cilium's chart and of Helm. It has only the objects that the data centre acts on."""

from __future__ import annotations

import base64
import contextlib
import datetime
import hashlib
import json
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, cast

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from kubeboot.artifacts import tools
from kubeboot.base.yaml_text import to_base64
from kubeboot.cluster.charts import chart_sources
from kubeboot.cluster.charts.helm import Chart, HelmFailed
from kubeboot.config.derived import value_at
from kubeboot.pki import pem

if TYPE_CHECKING:
    from tests.fakes.datacentre.centre import DataCentre

NOT_READY = "node.cilium.io/agent-not-ready"
AGENT_LABELS, OPERATOR_LABELS = {"k8s-app": "cilium"}, {"io.cilium/app": "operator"}
_ARCHIVE = "/nonexistent/cilium-"
_RBAC = "rbac.authorization.k8s.io"
_BGP_NAMESPACE = ("bgpControlPlane.secretsNamespace.name", "kube-system")
_SETTINGS = {
    "debug": ("debug.enabled", False),
    "enable-hubble": ("hubble.enabled", True),
    "enable-k8s-networkpolicy": ("k8sNetworkPolicy.enabled", True),
    "enable-policy": ("policyEnforcementMode", "default"),
    "ipam": ("ipam.mode", "cluster-pool"),
    "kube-proxy-replacement": ("kubeProxyReplacement", False),
    "mtu": ("MTU", 0),
    "nodeport-range": ("nodePort.range", "30000,32767"),
    "set-cilium-node-taints": ("operator.setNodeTaints", True),
    "tunnel-port": ("tunnelPort", 8472),
}
"""The keys of the ConfigMap, each with its value's path and default."""
GATEWAY_CLASS, MONITORING = "gateway.networking.k8s.io/v1/GatewayClass", "monitoring.coreos.com/v1"
_VALUES = """\
image: {repository: quay.io/cilium/cilium, tag: vVERSION, digest: "", useDigest: false}
operator:
  image: {repository: quay.io/cilium/operator, tag: vVERSION, suffix: "", genericDigest: "", useDigest: false}
  replicas: 2
  nodeSelector: {kubernetes.io/os: linux}
enableIPv4Masquerade: true
extraConfig: {}
gatewayAPI: {enabled: false, gatewayClass: {create: auto}}
prometheus: {enabled: false, serviceMonitor: {enabled: false, trustCRDsExist: false}}
tls: {ca: {cert: "", key: "", certValidityDuration: 1095}}
hubble: {enabled: true, tls: {auto: {method: helm, certValidityDuration: 365}, server: {extraDnsNames: []}}}
encryption: {enabled: false, type: ipsec}
# devices: ""
"""
"""As in the source of the real chart, and unlike in a published one, no image has a digest."""
_ALSO_READ = (
    "annotateK8sNode azure bgpControlPlane clusterHealthPort devices healthChecking hubble.listenAddress"
    " hubble.relay ipv4NativeRoutingCIDR l2announcements routingMode tunnelProtocol"
)


def replacements(centre: DataCentre) -> Iterator[tuple[object, str, object]]:
    """Each use of the chart is listed in `centre.renderings`. Other charts are rendered as before."""
    other, other_files = Chart.render, chart_sources.readable_files

    def open_chart(_: object, version: str, **__: object) -> contextlib.AbstractContextManager[Path]:
        centre.renderings.append(version)
        return contextlib.nullcontext(Path(_ARCHIVE + version))

    def render(chart: Chart, *more: Any) -> bytes:
        if not chart.path.startswith(_ARCHIVE):
            return other(chart, *more)
        return manifest(chart, chart.path.removeprefix(_ARCHIVE))

    def readable_files(path: str) -> Mapping[str, bytes]:
        return files(path.removeprefix(_ARCHIVE)) if path.startswith(_ARCHIVE) else other_files(path)

    yield tools, "open_chart", open_chart
    yield tools, "open_helm", lambda *_, **__: contextlib.nullcontext(Path("/nonexistent/helm"))
    yield Chart, "render", render
    yield chart_sources, "readable_files", readable_files


def files(version: str) -> dict[str, bytes]:
    """Return the chart's files. Its template only mentions what `manifest` reads."""
    read = (*(path for path, _ in _SETTINGS.values()), *_ALSO_READ.split(), "operator.nodeSelector")
    template = "".join(f"{{{{ toYaml .Values.{path} }}}}" for path in read)
    template += "".join(
        f'{{{{ .Capabilities.APIVersions.Has "{api}" }}}}' for api in (GATEWAY_CLASS, MONITORING)
    )
    return {
        "cilium/Chart.yaml": f"apiVersion: v2\nname: cilium\nversion: {version}\n".encode(),
        "cilium/values.yaml": _VALUES.replace("VERSION", version).encode(),
        "cilium/templates/all.yaml": template.encode(),
    }


def manifest(chart: Chart, version: str) -> bytes:
    values = json.loads(chart.files[0].content or b"{}")
    found = (*objects(version, values), *_custom_objects(values, chart.api_versions))
    return "".join(f"---\n{json.dumps(each)}\n" for each in found).encode()


def _custom_objects(values: Any, apis: Collection[str]) -> Iterator[dict[str, Any]]:
    """Without its API, the GatewayClass is silently left out, and the ServiceMonitor is refused."""
    create = str(value_at(values, "gatewayAPI.gatewayClass.create")).lower().replace("none", "auto")
    if value_at(values, "gatewayAPI.enabled") and create in ("true", "auto" if GATEWAY_CLASS in apis else ""):
        version, _, kind = GATEWAY_CLASS.rpartition("/")
        spec = {"controllerName": "io.cilium/gateway-controller"}
        yield {"apiVersion": version, "kind": kind, "metadata": {"name": "cilium"}, "spec": spec}
    if value_at(values, "prometheus.enabled") and value_at(values, "prometheus.serviceMonitor.enabled"):
        if MONITORING not in apis and not value_at(values, "prometheus.serviceMonitor.trustCRDsExist"):
            raise HelmFailed(f"helm template: Service Monitor requires {MONITORING} CRDs", reason="KB_ADDON")
        yield _object(MONITORING, "ServiceMonitor", "cilium-agent", spec={})


def objects(version: str, values: Any) -> Iterator[dict[str, Any]]:
    def value(path: str, default: Any) -> Any:
        found = value_at(values, path)
        return default if found is None else found

    if not isinstance(value("debug.enabled", False), bool):
        raise HelmFailed("helm template: at '/debug/enabled': got string, want boolean", reason="KB_ADDON")
    data = {key: json.dumps(value(*source)).strip('"') for key, source in _SETTINGS.items()}
    if value("bgpControlPlane.enabled", False):
        data["bgp-secrets-namespace"] = value(*_BGP_NAMESPACE)
    if value("gatewayAPI.enabled", False):
        data["enable-gateway-api"] = "true"
    data |= value("extraConfig", {})
    checksum = {"cilium.io/cilium-configmap-checksum": hashlib.sha256(json.dumps(data).encode()).hexdigest()}
    server = {"HOST": value("k8sServiceHost", ""), "PORT": str(value("k8sServicePort", ""))}
    env = [{"name": f"KUBERNETES_SERVICE_{name}", "value": each} for name, each in server.items()]

    def workload(account: str, labels: Any, rolls: str, container: Any, **pod: Any) -> dict[str, Any]:
        meta = {"labels": labels, **({"annotations": checksum} if value(rolls, False) else {})}
        pod |= {"hostNetwork": True, "serviceAccountName": account, "containers": [container | {"env": env}]}
        return {"selector": {"matchLabels": labels}, "template": {"metadata": meta, "spec": pod}}

    yield {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "cilium-secrets"}}
    yield from _rights(value)
    yield _object("v1", "ConfigMap", "cilium-config", data=data)
    if data["enable-hubble"] == "true":
        yield from _certificates(value)
    agent = workload(
        "cilium",
        AGENT_LABELS,
        "rollOutCiliumPods",
        {"name": "cilium-agent", "image": f"quay.io/cilium/cilium:{value('image.tag', f'v{version}')}"},
        nodeSelector={"kubernetes.io/os": "linux"},
        tolerations=[{"operator": "Exists"}],
    )
    yield _object("apps/v1", "DaemonSet", "cilium", spec=agent)
    apart = {"labelSelector": {"matchLabels": OPERATOR_LABELS}, "topologyKey": "kubernetes.io/hostname"}
    operator = workload(
        "cilium-operator",
        OPERATOR_LABELS,
        "operator.rollOutPods",
        {
            "name": "cilium-operator",
            "image": f"quay.io/cilium/operator-generic:v{version}",
            "ports": [{"containerPort": 9234, "hostPort": 9234}],
        },
        nodeSelector={"kubernetes.io/os": "linux", **value("operator.nodeSelector", {})},
        tolerations=[*value("operator.tolerations", []), {"key": NOT_READY, "operator": "Exists"}],
        affinity={"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [apart]}},
    )
    yield _object(
        "apps/v1",
        "Deployment",
        "cilium-operator",
        spec=operator | {"replicas": value("operator.replicas", 2)},
    )


def _object(version: str, kind: str, name: str, **fields: object) -> dict[str, Any]:
    meta = {"name": name} if kind.startswith("Cluster") else {"name": name, "namespace": "kube-system"}
    return {"apiVersion": version, "kind": kind, "metadata": meta, **fields}


def _rights(value: Callable[[str, Any], Any]) -> Iterator[dict[str, Any]]:
    agent = [_rule("cilium.io", "ciliumnodes", "get update")]
    if value("annotateK8sNode", False):
        agent.append(_rule("", "nodes/status", "patch"))
    if value("l2announcements.enabled", False):
        agent.append(_rule("coordination.k8s.io", "leases", "create get update list delete"))
    secrets = [_rule("", "secrets", "get list watch")]
    for account, rules in (("cilium", agent), ("cilium-operator", secrets)):
        yield _object("v1", "ServiceAccount", account)
        yield from _bound("ClusterRole", account, account, rules)
    if value("bgpControlPlane.enabled", False):
        for each in _bound("Role", "cilium-bgp-control-plane-secrets", "cilium", secrets):
            yield each | {"metadata": each["metadata"] | {"namespace": value(*_BGP_NAMESPACE)}}


def _rule(group: str, resource: str, verbs: str) -> dict[str, Any]:
    return {"apiGroups": [group], "resources": [resource], "verbs": verbs.split()}


def _bound(kind: str, name: str, account: str, rules: object) -> Iterator[dict[str, Any]]:
    yield _object(f"{_RBAC}/v1", kind, name, rules=rules)
    yield _object(
        f"{_RBAC}/v1",
        f"{kind}Binding",
        name,
        roleRef={"apiGroup": _RBAC, "kind": kind, "name": name},
        subjects=[{"kind": "ServiceAccount", "name": account, "namespace": "kube-system"}],
    )


def _certificates(value: Callable[[str, Any], Any]) -> Iterator[dict[str, Any]]:
    """As with Helm's functions, every rendering has new keys, and a new CA unless the values have one."""
    now, signer = datetime.datetime.now(datetime.UTC), ec.generate_private_key(ec.SECP256R1())
    issuer = x509.Name.from_rfc4514_string("CN=Cilium CA")

    def issue(subject: x509.Name, key: Any, days: int, extension: x509.ExtensionType) -> tuple[str, str]:
        end, number = now + datetime.timedelta(days=days), x509.random_serial_number()
        builder = x509.CertificateBuilder(issuer, subject, key.public_key(), number, now, end)
        signed = builder.add_extension(extension, critical=False).sign(signer, hashes.SHA256())
        return to_base64(pem.encode_certificate(signed)), to_base64(pem.encode_key(key))

    authority = value("tls.ca.cert", ""), value("tls.ca.key", "")
    if all(authority):
        issuer = pem.certificates(base64.b64decode(authority[0]))[0].subject
        signer = cast(Any, pem.private_key(base64.b64decode(authority[1])))
    else:
        days = value("tls.ca.certValidityDuration", 1095)
        authority = issue(issuer, signer, days, x509.BasicConstraints(ca=True, path_length=None))
    yield _object("v1", "Secret", "cilium-ca", data=dict(zip(("ca.crt", "ca.key"), authority, strict=True)))
    names = map(
        x509.DNSName, ("*.default.hubble-grpc.cilium.io", *value("hubble.tls.server.extraDnsNames", ()))
    )
    certificate, key = issue(
        x509.Name.from_rfc4514_string("CN=hubble"),
        ec.generate_private_key(ec.SECP256R1()),
        value("hubble.tls.auto.certValidityDuration", 365),
        x509.SubjectAlternativeName(names),
    )
    data = {"ca.crt": authority[0], "tls.crt": certificate, "tls.key": key}
    yield _object("v1", "Secret", "hubble-server-certs", data=data)
