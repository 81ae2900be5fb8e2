"""The script that approves kubelet certificate requests, run by a real sh with a fake kubectl."""

from __future__ import annotations

import base64
import dataclasses
import json
import os
import re
import shutil
import subprocess
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.name import _ASN1Type as StringType
from cryptography.x509.oid import AttributeOID, ExtendedKeyUsageOID, NameOID, ObjectIdentifier

from kubeboot.base import templating
from kubeboot.components.credentials import certificate_approver
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.pki import build
from kubeboot.steps.files import EnsureFile
from tests.fakes import scripts, tls

pytestmark = [pytest.mark.sim, pytest.mark.slow, pytest.mark.needs("linux", "openssl", "kill")]

KUBECTL = """#!/bin/sh
cd {place}
case "$*" in
  *--watch* | *" get certificatesigningrequests -o "*) echo "$*" >listed; cat pending ;;
  *" get certificatesigningrequests "*) cat request ;;
  *" get pods "*) [ ! -e pods ] || cat pods ;;
  *" get nodes -l "*) cat readiness ;;
  *" get nodes "*) cat nodes ;;
  *" get endpointslices."*) [ ! -e servers ] || cat servers ;;
  *" get validatingadmissionpolicies/"*) cat policy ;;
  *" replace "*) echo "$*" >>calls; cat >>approval ;;
  *) echo "$*" >>calls ;;
esac
"""
NODES: Mapping[str, tuple[str, ...]] = {
    "cp-1": ("10.0.0.11", "cp-1"),
    "worker-1": ("10.0.0.21", "worker-1"),
    "worker-2": ("10.0.0.22", "worker-2"),
}
USAGES = ("digital signature", "server auth")
KEY = ec.generate_private_key(ec.SECP256R1())


def attribute(oid: ObjectIdentifier, value: str, strings: StringType) -> x509.NameAttribute[str]:
    """Return a subject attribute encoded with the given string type."""
    return x509.NameAttribute(oid, value, strings)


@dataclasses.dataclass(frozen=True)
class Request:
    """A CertificateSigningRequest; by default, the one that the kubelet of worker-1 creates."""

    common_name: str = "system:node:worker-1"
    organizations: tuple[str, ...] = ("system:nodes",)
    names: tuple[x509.GeneralName, ...] = tuple(build.general_names(("worker-1", "10.0.0.21")))
    extensions: tuple[x509.ExtensionType, ...] = ()
    critical: bool = False
    password: bytes = b""
    strings: StringType = StringType.PrintableString
    more_subject: tuple[x509.RelativeDistinguishedName, ...] = ()
    user: str = "system:node:worker-1"
    groups: tuple[str, ...] = ("system:nodes", "system:authenticated")
    usages: tuple[str, ...] = USAGES
    signer: str = "kubernetes.io/kubelet-serving"
    decided: bool = False
    refused: str = ""
    key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey = KEY
    pem: Callable[[bytes], bytes] = bytes

    def encode(self) -> str:
        subject = [(NameOID.ORGANIZATION_NAME, name) for name in self.organizations]
        subject.append((NameOID.COMMON_NAME, self.common_name))
        fields = [x509.RelativeDistinguishedName([attribute(*pair, self.strings)]) for pair in subject]
        builder = x509.CertificateSigningRequestBuilder().subject_name(
            x509.Name([*fields, *self.more_subject])
        )
        if self.names:
            builder = builder.add_extension(x509.SubjectAlternativeName(self.names), critical=self.critical)
        if self.password:
            builder = builder.add_attribute(AttributeOID.CHALLENGE_PASSWORD, self.password)
        for extension in self.extensions:
            builder = builder.add_extension(extension, critical=False)
        made = builder.sign(self.key, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
        return base64.b64encode(self.pem(made)).decode()

    def answer(self) -> str:
        """Return the request as the script's kubectl output template prints it."""
        lines = (
            "uid-1",
            "77",
            "decided" if self.decided else "",
            json.dumps(self.signer),
            json.dumps(self.user),
            "".join(f"{json.dumps(group)} " for group in self.groups),
            "".join(f"{usage}," for usage in self.usages),
            self.encode(),
            json.dumps(self.refused) if self.refused else "",
        )
        return "\n".join((*lines, ""))


class Cluster:
    """A fake cluster with Nodes and requests, which records the script's kubectl calls."""

    def __init__(self, place: Path, *, ipv6: bool = False, spec: ClusterSpec | None = None) -> None:
        self.place = place
        ranges = {"serviceSubnet": "10.96.0.0/12,fd00:96::/112", "podSubnet": "10.244.0.0/16,fd00:244::/56"}
        spec = spec or ClusterSpec.model_validate(
            {"networking": ranges if ipv6 else {}, "apiServer": {"certSANs": ("10.0.0.100", "fd00::100")}}
        )
        steps = certificate_approver.steps(spec, NodeSettings("cp-1", "10.0.0.11", "control_plane"))
        unit = next(
            s for s in steps if isinstance(s, EnsureFile) and s.path == certificate_approver.UNIT_FILE
        )
        self.rule = dict(re.findall(r'Environment="(\w+(?<!SERVER))=(.*)"', unit.data.decode()))
        self.script = scripts.install(steps, place / "scripts") / "approve-certificates"
        self.nodes = dict(NODES)
        self.records = {"worker-2": "10.0.0.22"}
        self.control_planes = {"cp-1"}
        self.path = "/usr/bin:/bin"
        self.settings: dict[str, str] = {}
        (place / "kubectl").write_text(KUBECTL.format(place=place))
        (place / "kubectl").chmod(0o755)

    def review(self, request: Request, name: str = "csr-abcde") -> str:
        """Run the script on a request, and return "approved" or the reason for the refusal."""
        lines = []
        for node, addresses in self.nodes.items():
            lines += [node, *(f"{node} {json.dumps(address)}" for address in addresses)]
            lines += [f"{node} record {self.records[node]}"] if node in self.records else []
            lines += [f"{node} role control-plane"] if node in self.control_planes else []
        (self.place / "nodes").write_text("".join(f"{line}\n" for line in lines))
        (self.place / "request").write_text(request.answer())
        (self.place / "pending").write_text(f"{name}\n")
        for old in ("calls", "approval"):
            (self.place / old).unlink(missing_ok=True)
        settings = {
            "KUBEBOOT_APPROVER_PATH": f"{self.place}:{self.path}",
            "KUBEBOOT_APPROVER_ONCE": "yes",
            "KUBEBOOT_APPROVER_DNS_DELAY": "0",
            "KUBEBOOT_APPROVER_DNS_TRIES": "1",
            "KUBEBOOT_APPROVER_PATIENCE": "1",
            **self.rule,
            "RUNTIME_DIRECTORY": str(self.place / "work"),
        }
        done = subprocess.run(
            ["/bin/sh", self.script],
            env=settings | self.settings,
            capture_output=True,
            text=True,
            check=True,
            timeout=20,
        )
        if "approved" in done.stdout:
            assert done.stderr == ""
            return "approved"
        return done.stderr.strip().partition(" is not approved: ")[2] or done.stderr

    @property
    def calls(self) -> list[str]:
        found = self.place / "calls"
        return found.read_text().splitlines() if found.exists() else []

    @property
    def approval(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads((self.place / "approval").read_text())
        return found


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    return Cluster(tmp_path)


def names(*texts: str) -> tuple[x509.GeneralName, ...]:
    return tuple(build.general_names(texts))


def rdn(*common_names: str) -> x509.RelativeDistinguishedName:
    """Return one relative distinguished name that contains all of these common names."""
    return x509.RelativeDistinguishedName(
        [attribute(NameOID.COMMON_NAME, name, StringType.UTF8String) for name in common_names]
    )


def test_a_kubelets_own_request_is_approved_and_its_address_recorded(cluster: Cluster) -> None:
    assert cluster.review(Request()) == "approved"
    label, approval = cluster.calls
    assert label.endswith("label node worker-1 kubeboot.node-restriction.kubernetes.io/address=10.0.0.21")
    assert approval.endswith("certificatesigningrequests/csr-abcde/approval -f -")
    assert cluster.approval["metadata"] == {"name": "csr-abcde", "uid": "uid-1", "resourceVersion": "77"}
    (condition,) = cluster.approval["status"]["conditions"]
    assert (condition["type"], condition["status"]) == ("Approved", "True")


def test_a_renewal_for_the_recorded_address_is_approved(cluster: Cluster) -> None:
    cluster.records["worker-1"] = "10.0.0.21"
    assert cluster.review(Request()) == "approved"
    assert len(cluster.calls) == 1


@pytest.mark.parametrize(
    "request_",
    [
        Request(usages=("key encipherment", "digital signature", "server auth")),
        Request(names=names("worker-1")),
        Request(names=names("10.0.0.21")),
        Request(key=rsa.generate_private_key(65537, 2048)),
        Request(strings=StringType.UTF8String),
    ],
    ids=["with key encipherment", "name alone", "address alone", "RSA", "UTF-8"],
)
def test_other_valid_kubelet_requests_are_approved(cluster: Cluster, request_: Request) -> None:
    assert cluster.review(request_) == "approved"


def test_a_request_with_two_byte_der_lengths_is_approved(cluster: Cluster) -> None:
    node = "n" * 50  # a common name has 64 characters at most
    cluster.nodes[node] = ("10.0.0.31", node)
    user = f"system:node:{node}"
    request = Request(
        user, names=names(node, "10.0.0.31"), user=user, key=rsa.generate_private_key(65537, 2048)
    )
    assert cluster.review(request) == "approved"


SUBJECT = "it has unexpected subject fields"
MORE = "it has unexpected extensions"
STRANGE = "it is not in the format that kubelets use"
UNSUPPORTED = "it has an unsupported type of subject alternative name"
REFUSED: Mapping[str, tuple[Request, str]] = {
    "another signer": (
        Request(signer="kubernetes.io/kube-apiserver-client"),
        "it is for another signer",
    ),
    "a person": (Request(user="jane"), "it does not come from a kubelet"),
    "a user who is not in the group": (
        Request(groups=("system:authenticated",)),
        "it does not come from a kubelet",
    ),
    "a node's name with a line break": (
        Request(user="system:node:worker-1\nx"),
        "it does not come from a kubelet",
    ),
    "for another node": (
        Request("system:node:worker-2"),
        "its common name is system:node:worker-2 instead of system:node:worker-1",
    ),
    "for another group": (
        Request(organizations=("system:masters",)),
        "its organization is system:masters instead of system:nodes",
    ),
    "for a second group": (
        Request(organizations=("system:nodes", "system:masters")),
        SUBJECT,
    ),
    "client auth": (
        Request(usages=(*USAGES, "client auth")),
        "its key usages are invalid for a serving certificate: digital signature,server auth,client auth,",
    ),
    "no server auth": (
        Request(usages=("digital signature", "key encipherment")),
        "its key usages are invalid for a serving certificate: digital signature,key encipherment,",
    ),
    "no name": (Request(names=()), "it has no subject alternative name"),
    "a foreign name": (
        Request(names=names("worker-1", "git.example")),
        "git.example is not the name of worker-1",
    ),
    "a foreign address": (
        Request(names=names("worker-1", "192.0.2.7")),
        "192.0.2.7 does not belong to worker-1",
    ),
    "another node's name": (Request(names=names("worker-2")), "worker-2 is not the name of worker-1"),
    "another node's address": (Request(names=names("10.0.0.22")), "10.0.0.22 belongs to worker-2"),
    "the API's name": (Request(names=names("kubernetes")), "kubernetes is the name of an API server"),
    "the API's address": (Request(names=names("10.0.0.100")), "10.0.0.100 is the address of an API server"),
    "a Service's name": (
        Request(names=names("metrics-server.kube-system.svc")),
        "metrics-server.kube-system.svc is not the name of a machine",
    ),
    "a Service's address": (Request(names=names("10.96.0.10")), "10.96.0.10 is not the address of a machine"),
    "a pod's address": (Request(names=names("10.244.1.9")), "10.244.1.9 is not the address of a machine"),
    "loopback": (Request(names=names("worker-1", "127.0.0.2")), "127.0.0.2 is not the address of a machine"),
    "localhost": (Request(names=names("a.localhost")), "a.localhost is not the name of a machine"),
    "IPv6": (Request(names=names("fd00::21")), "it asks for an IPv6 address in an IPv4 cluster"),
    "two addresses": (
        Request(names=names("10.0.0.21", "10.0.0.22")),
        "it asks for more than one address of an IP family",
    ),
    "e-mail": (
        Request(names=(x509.RFC822Name("root@worker-1"),)),
        "it asks for the e-mail address root@worker-1",
    ),
    "URI": (
        Request(names=(*names("worker-1"), x509.UniformResourceIdentifier("spiffe://x/y"))),
        "it asks for the URI spiffe://x/y",
    ),
    "a directory name": (
        Request(names=(x509.DirectoryName(x509.Name([])),)),
        UNSUPPORTED,
    ),
    "another extension": (
        Request(extensions=(x509.BasicConstraints(ca=True, path_length=None),)),
        MORE,
    ),
    "a usage in the request itself": (
        Request(names=(), extensions=(x509.ExtendedKeyUsage([ExtendedKeyUsageOID.CLIENT_AUTH]),)),
        MORE,
    ),
    "one name that looks like two": (
        Request(names=(x509.DNSName("worker-1, IP Address:10.0.0.21"),)),
        STRANGE,
    ),
    "one name that looks like three": (
        Request(names=(x509.DNSName("worker-1, DNS:worker-1, DNS:worker-1"),)),
        STRANGE,
    ),
    "a name with a comma": (
        Request(names=(x509.DNSName("worker-1,git.example"),)),
        "worker-1,git.example is not the name of worker-1",
    ),
    "a name with a line break": (Request(names=(x509.DNSName("worker-1\nx"),)), MORE),
    "a name that ends in a line break": (Request(names=(x509.DNSName("worker-1\n"),)), STRANGE),
    "a name with a null byte": (
        Request(names=(x509.DNSName("worker-1\0.git.example"),)),
        UNSUPPORTED,
    ),
    "a name that looks like an extension": (
        Request(
            names=(x509.DNSName("git.example\nX509v3 Subject Alternative Name: \nDNS:worker-1"),),
        ),
        MORE,
    ),
    "a registered ID": (
        Request(names=(*names("worker-1"), x509.RegisteredID(ObjectIdentifier("1.2.3.4")))),
        UNSUPPORTED,
    ),
    "a name of a type of its own": (
        Request(names=(*names("worker-1"), x509.OtherName(ObjectIdentifier("1.2.3.4"), b"\x0c\x01x"))),
        UNSUPPORTED,
    ),
    "a second common name": (
        Request(more_subject=(rdn("system:node:worker-2"),)),
        SUBJECT,
    ),
    "two common names in one": (Request(more_subject=(rdn("system:node:worker-1", "admin"),)), SUBJECT),
    "a common name with a comma": (Request("system:node:worker-1,O=system:nodes"), SUBJECT),
    "a common name with a line break": (
        Request("system:node:worker-1\n", strings=StringType.UTF8String),
        "its common name is system:node:worker-1?0A instead of system:node:worker-1",
    ),
    "a subject in two-byte characters": (Request(strings=StringType.BMPString), STRANGE),
    "names that are critical": (Request(critical=True), MORE),
    "a password": (Request(password=b"secret"), STRANGE),
    "two requests in one": (Request(pem=lambda data: data * 2), STRANGE),
    "a text before it": (
        Request(pem=lambda data: b"hello\n" + data),
        STRANGE,
    ),
    "no request": (Request(pem=lambda _: b"hello"), STRANGE),
    "a part of a request": (
        Request(pem=lambda data: b"\n".join(data.split(b"\n")[:2] + data.split(b"\n")[-2:])),
        STRANGE,
    ),
}


@pytest.mark.parametrize("case", REFUSED)
def test_an_invalid_request_is_refused_and_annotated_with_the_reason(cluster: Cluster, case: str) -> None:
    request, reason = REFUSED[case]
    assert cluster.review(request) == reason
    (call,) = cluster.calls
    assert call.endswith(
        f"annotate certificatesigningrequests csr-abcde --overwrite kubeboot.io/refused={reason}"
    )


def test_foreign_names_and_addresses_in_a_nodes_status_are_refused(cluster: Cluster) -> None:
    """A kubelet writes its own Node's status, so the status alone proves nothing."""
    cluster.nodes["worker-1"] = ("10.0.0.22", "worker-1", "10.0.0.11", "git.example", "kubernetes")
    claims = {
        "10.0.0.22": "10.0.0.22 belongs to worker-2",
        "10.0.0.11": "10.0.0.11 is the address of an API server",
        "git.example": "git.example is not the name of worker-1",
        "kubernetes": "kubernetes is the name of an API server",
    }
    assert {name: cluster.review(Request(names=names(name))) for name in claims} == claims


def test_an_address_that_differs_from_the_recorded_one_is_refused(cluster: Cluster) -> None:
    cluster.records["worker-1"], cluster.nodes["worker-1"] = "10.0.0.20", ("10.0.0.21", "worker-1")
    assert cluster.review(Request()) == ("10.0.0.21 differs from the recorded address of worker-1, 10.0.0.20")


def test_a_node_cannot_block_the_certificate_of_another_node(cluster: Cluster) -> None:
    cluster.records["worker-1"] = "10.0.0.21"
    cluster.nodes["worker-2"] = ("10.0.0.21", "worker-1")
    assert cluster.review(Request()) == "approved"


def test_a_node_named_like_the_api_server_is_refused(cluster: Cluster) -> None:
    cluster.nodes["kubernetes"] = ("10.0.0.66", "kubernetes")
    user = "system:node:kubernetes"
    found = cluster.review(Request(user, names=names("kubernetes", "10.0.0.66"), user=user))
    assert found == "kubernetes is the name of an API server"


def test_a_request_is_refused_while_its_node_does_not_exist(cluster: Cluster) -> None:
    del cluster.nodes["worker-1"]
    assert cluster.review(Request()) == "there is no Node worker-1"


def test_a_request_is_retried_when_the_api_server_did_not_respond(cluster: Cluster) -> None:
    """The watch could continue for minutes, so the script terminates it."""
    cluster.review(Request())
    (cluster.place / "approval").unlink()
    real = (cluster.place / "kubectl").read_text()
    silent = f"""#!/bin/sh
cd {cluster.place}
case "$*" in
  *--watch*) cat pending; exec /bin/sleep 60 ;;
  *" get nodes "*) [ -e asked ] || {{ touch asked; exit 1; }} ;;
esac
"""
    (cluster.place / "kubectl").write_text(silent + real)
    (cluster.place / "sleep").write_text("#!/bin/sh\nexec /bin/sleep 0.1\n")
    (cluster.place / "sleep").chmod(0o755)
    settings = {
        "KUBEBOOT_APPROVER_PATH": f"{cluster.place}:{cluster.path}",
        "RUNTIME_DIRECTORY": str(cluster.place / "work"),
        **cluster.rule,
    }
    with subprocess.Popen(
        ["/bin/sh", cluster.script], env=settings, stdout=subprocess.PIPE, text=True
    ) as run:
        try:
            assert run.stdout is not None and "approved csr-abcde" in run.stdout.readline()
        finally:
            run.terminate()
            (cluster.place / "kubectl").write_text("#!/bin/sh\nexit 1\n")
            subprocess.run(["/bin/kill", (cluster.place / "work" / "watch").read_text().strip()], check=False)


def test_decided_requests_and_known_refusals_are_left_alone(cluster: Cluster) -> None:
    assert cluster.review(Request(decided=True)) == ""
    refused = "git.example is not the name of worker-1"
    assert cluster.review(Request(names=names("git.example"), refused=refused)) == ""
    assert cluster.review(Request(), name="--all") == ""
    assert cluster.calls == []


def test_a_reason_that_another_control_plane_has_reworded_is_not_written_again(cluster: Cluster) -> None:
    assert cluster.review(Request(names=names("git.example"))) == "git.example is not the name of worker-1"
    assert cluster.review(Request(names=names("git.example"), refused="in other words")) == ""
    assert cluster.calls == []


def test_a_host_name_with_the_digits_of_an_address_does_not_stand_for_it(cluster: Cluster) -> None:
    cluster.nodes["worker-1"] = ("c0000207", "worker-1")
    assert cluster.review(Request(names=names("192.0.2.7"))) == "192.0.2.7 does not belong to worker-1"


def test_a_refused_request_is_reviewed_again_after_a_short_timeout(cluster: Cluster) -> None:
    tool, seen = cluster.place / "timeout", cluster.place / "seconds"
    tool.write_text(f'#!/bin/sh\necho "$1" >>{seen}\nexec {shutil.which("timeout")} "$@"\n')
    tool.chmod(0o755)
    cluster.records["worker-1"] = "10.0.0.99"
    assert "differs from the recorded address" in cluster.review(Request())
    del cluster.records["worker-1"]
    assert cluster.review(Request()) == "approved"
    cluster.review(Request(decided=True))
    assert seen.read_text().split() == ["300", "15", "300"]


def watch_event(kind: str, signer: str, status: dict[str, object]) -> bytes:
    request = {"spec": {"signerName": f"kubernetes.io/{signer}"}, "status": status}
    return json.dumps({"type": kind, "object": request}, separators=(",", ":")).encode() + b"\n"


def test_only_the_events_that_need_action_wake_the_approver() -> None:
    approved: dict[str, object] = {"conditions": [{"type": "Approved", "status": "True"}]}
    issued = approved | {"certificate": "LS0t"}
    client, serving = "kube-apiserver-client-kubelet", "kubelet-serving"
    life = (("ADDED", {}), ("MODIFIED", approved), ("MODIFIED", issued), ("DELETED", issued))
    events = b"".join(
        watch_event(kind, signer, status) for signer in (client, serving) for kind, status in life
    )
    pattern = templating.read("approver/watch.sh").partition("events='")[2].partition("'")[0]
    matched = subprocess.run(("grep", "-E", pattern), input=events, capture_output=True, check=True).stdout
    assert matched == watch_event("MODIFIED", client, issued) + watch_event("ADDED", serving, {})


@pytest.mark.parametrize("is_allowed", [True, False])
def test_kubectl_watches_only_when_the_openssl_watch_is_not_possible(
    cluster: Cluster, is_allowed: bool
) -> None:
    """The watch stays open after its event, so the script must close it."""

    def answer(request: tls.Request) -> tls.Reply:
        if "watch" in request.path:
            return tls.Reply(body=watch_event("ADDED", "kubelet-serving", {}))
        listed = b'{"metadata":{"resourceVersion":"90"},"items":[{"metadata":{"resourceVersion":"7"}}]}'
        return tls.Reply(body=listed, close=True) if is_allowed else tls.Reply(403, close=True)

    authority = tls.authority()
    kubelet = tls.issued(authority, "system:node:cp-1")
    for name, data in (("IDENTITY", kubelet.certificate + kubelet.key), ("AUTHORITY", authority.certificate)):
        (cluster.place / name).write_bytes(data)
        cluster.settings[f"KUBEBOOT_APPROVER_{name}"] = str(cluster.place / name)
    with tls.serving(answer, clients=authority.certificate) as server:
        cluster.settings["KUBEBOOT_APPROVER_SERVER"] = server.url
        assert cluster.review(Request()) == "approved"
    queries = [request.path.partition("?")[2] for request in server.requests]
    assert queries == ["limit=1", *["watch=true&resourceVersion=90"] * is_allowed]
    assert ("--watch" in (cluster.place / "listed").read_text()) is not is_allowed


def test_a_control_plane_without_openssl_reports_that_it_is_missing(cluster: Cluster) -> None:
    tools = cluster.place / "tools"
    tools.mkdir()
    for name in ["awk", "base64", "cat", "cmp", "mkdir", "od", "sed", "sleep", "timeout", "tr", "uname"]:
        (tools / name).symlink_to(shutil.which(name) or name)
    cluster.path = str(tools)
    assert cluster.review(Request()) == f"openssl is not installed on {os.uname().nodename}"


@pytest.mark.parametrize("part", ["asn1parse", "-pubkey", "-text", "req"])
def test_nothing_is_approved_when_openssl_fails(cluster: Cluster, part: str) -> None:
    tool = cluster.place / "openssl"
    tool.write_text(
        f'#!/bin/sh\ncase " $* " in *" {part} "*) exit 1 ;; esac\nexec {shutil.which("openssl")} "$@"\n'
    )
    tool.chmod(0o755)
    assert cluster.review(Request()) == STRANGE


# Clusters with IPv6.

RECORD = "kubeboot.node-restriction.kubernetes.io"


@pytest.fixture
def dual_stack(tmp_path: Path) -> Cluster:
    made = Cluster(tmp_path, ipv6=True)
    made.nodes = {
        "cp-1": ("10.0.0.11", "fd00::11", "cp-1"),
        "worker-1": ("10.0.0.21", "fd00::21", "worker-1"),
        "worker-2": ("fd00:0:0:1::22", "worker-2"),
    }
    made.records = {"worker-2": "fd00-0000-0000-0001-0000-0000-0000-0022"}
    return made


def test_a_request_for_both_families_is_approved_and_both_recorded(dual_stack: Cluster) -> None:
    assert dual_stack.review(Request(names=names("worker-1", "10.0.0.21", "fd00::21"))) == "approved"
    labels = sorted(call.rpartition(" ")[2] for call in dual_stack.calls if " label node worker-1 " in call)
    assert labels == [
        f"{RECORD}/address=10.0.0.21",
        f"{RECORD}/ipv6-address=fd00-0000-0000-0000-0000-0000-0000-0021",
    ]


def test_a_renewal_for_the_recorded_ipv6_address_is_approved(dual_stack: Cluster) -> None:
    request = Request("system:node:worker-2", names=names("fd00:0:0:1::22"), user="system:node:worker-2")
    assert dual_stack.review(request) == "approved"
    assert len(dual_stack.calls) == 1


@pytest.mark.parametrize(
    ("addresses", "reason"),
    [
        (("fd00::11",), "FD00:0:0:0:0:0:0:11 belongs to cp-1"),
        (("fd00:0:0:1::22",), "FD00:0:0:1:0:0:0:22 belongs to worker-2"),
        (("fd00::7",), "FD00:0:0:0:0:0:0:7 does not belong to worker-1"),
        (("fd00::100",), "FD00:0:0:0:0:0:0:100 is the address of an API server"),
        (("fd00:96::a",), "FD00:96:0:0:0:0:0:A is not the address of a machine"),
        (("fd00:244:0:ff::1",), "FD00:244:0:FF:0:0:0:1 is not the address of a machine"),
        (("fd00:244:0:100::1",), "FD00:244:0:100:0:0:0:1 does not belong to worker-1"),
        (("::2",), "0:0:0:0:0:0:0:2 is not the address of a machine"),
        (("fe80::1",), "FE80:0:0:0:0:0:0:1 is not the address of a machine"),
        (("10.96.0.10",), "10.96.0.10 is not the address of a machine"),
        (("fd00::21", "fd00::22"), "it asks for more than one address of an IP family"),
    ],
)
def test_addresses_that_do_not_belong_to_the_node_are_refused(
    dual_stack: Cluster, addresses: tuple[str, ...], reason: str
) -> None:
    assert dual_stack.review(Request(names=names(*addresses))) == reason


def test_an_address_that_is_not_on_record_is_refused(dual_stack: Cluster) -> None:
    dual_stack.records["worker-1"] = "fd00-0000-0000-0000-0000-0000-0000-0031"
    reason = "FD00:0:0:0:0:0:0:21 differs from the recorded address of worker-1, fd00:" + "0000:" * 6 + "0031"
    assert dual_stack.review(Request(names=names("10.0.0.21", "fd00::21"))) == reason


@pytest.mark.parametrize("name", ["cp-2", "10.0.0.12", "fd00::12"])
def test_another_control_plane_is_refused_like_the_approvers_own(dual_stack: Cluster, name: str) -> None:
    dual_stack.nodes["cp-2"] = ("10.0.0.12", "fd00::12", "cp-2")
    request = Request("system:node:cp-2", names=names(name), user="system:node:cp-2")
    assert dual_stack.review(request) == "approved"
    dual_stack.control_planes.add("cp-2")
    assert dual_stack.review(request).endswith(" of an API server")


@pytest.mark.parametrize("address", ["10.0.0.21", "fd00::21"])
def test_the_address_of_an_api_server_without_a_node_is_refused(dual_stack: Cluster, address: str) -> None:
    (dual_stack.place / "servers").write_text(f"API server 10.0.0.11\nAPI server {address}\n")
    assert dual_stack.review(Request(names=names(address))).endswith(" is the address of an API server")
    assert dual_stack.review(Request(names=names("worker-1"))) == "approved"
