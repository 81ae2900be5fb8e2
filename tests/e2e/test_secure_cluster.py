"""An operator creates a cluster under a company's CA, isolates pods, and switches to the hardened profile."""

from __future__ import annotations

import contextlib
import functools
import json
import re
import time
from collections.abc import Iterator

import pytest

from kubeboot.base import clocks
from kubeboot.components.kubelet.serving import PORT
from kubeboot.components.network import network_policies, packet_rules, policy_gate, policy_labels
from kubeboot.pki import build, pem, profiles
from tests.e2e.support import bare, benchmark, editors, oidc, policy_gap, power, shop
from tests.e2e.support.benchmark import PKI
from tests.e2e.support.harness import (
    TOP,
    Lab,
    Machine,
    eventually,
    ill,
    repeatedly,
)
from tests.e2e.support.knocking import knocking
from tests.e2e.support.kube import ADMIN, KUBECTL, get, kubectl
from tests.e2e.support.on_machine import join_command
from tests.e2e.support.shop import CLIENTS, admitted, await_admitted, reaches
from tests.e2e.support.workloads import await_pods, policy, run_pod

pytestmark = [pytest.mark.cluster, pytest.mark.long, pytest.mark.machines(workers=1)]

DENY_ALL = "podSelector: {}, policyTypes: [Ingress]"
FROM = "podSelector: {matchLabels: {is: server}}, ingress: [{from: [{%s}]}]"
ONLY_FRIEND = FROM % "podSelector: {matchLabels: {is: friend}}"
ALL_ONLY_FRIEND = ONLY_FRIEND.replace(
    "matchLabels: {is: server}",
    "matchExpressions: [{key: is, operator: NotIn, values: [friend]}, {key: open, operator: DoesNotExist}]",
)
ONLY_STREET = FROM % "namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: street}}"
KILL_ENFORCER = ("pkill", "-KILL", "-x", "netpol")


def put(machine: Machine, path: str, data: bytes) -> None:
    machine.run("install", "-D", "-m", "600", "/dev/stdin", path, stdin=data)


@pytest.fixture(scope="module")
def company(cp: Machine) -> build.KeyPair:
    """Return a company root CA, and install a cluster CA signed by it, as in docs/certificates.md."""
    now, keys = clocks.utc_now(), [build.new_key() for _ in range(2)]
    root, own = (
        build.KeyPair(build.authority(name, key, days=3650, at=now), pem.encode_key(key))
        for name, key in zip(("Example Root", "Example Kubernetes"), keys, strict=True)
    )
    put(cp, f"{PKI}/ca.crt", build.cross_signed(own.certificate, root, at=now) + root.certificate)
    put(cp, f"{PKI}/ca.key", own.key)
    return root


def test_the_cluster_refuses_other_certificates_of_the_company(
    lab: Lab, cp: Machine, company: build.KeyPair
) -> None:
    cp.run("kubeboot", "init", "--single")
    lab["worker-1"].run(*join_command(cp))
    client = bare.issue(company, profiles.Profile("another-department", ("system:masters",)))
    put(cp, "/root/client.pem", client.certificate + client.key)
    for url in (f"https://{cp.address}:6443/api/v1/nodes", f"https://{cp.address}:{PORT}/pods"):
        argv = ("--cacert", f"{PKI}/ca.crt", "--cert", "/root/client.pem", "-w", "%{http_code}", url)
        assert cp.run("curl", "-so", "/dev/null", *argv).out == "401", url


def issue_access(cp: Machine, file: str, *arguments: str) -> str:
    """Save a personal kubeconfig on the machine, and return the command's messages."""
    issued = cp.run("kubeboot", "access", "issue", *arguments)
    put(cp, file, issued.out.encode())
    return issued.err


def may_list(cp: Machine, file: str, *what: str) -> bool:
    listed = cp.run("kubectl", "--kubeconfig", file, "get", *what, check=False)
    assert listed.code == 0 or "Forbidden" in listed.err, listed.err
    return listed.code == 0


def test_a_personal_kubeconfig_has_its_role_until_it_is_revoked(cp: Machine) -> None:
    name, old, new = "Alice@example.org", "/root/old.conf", "/root/new.conf"
    assert "warning" not in issue_access(cp, old, name, "--role", "edit", "--namespace", "kube-public")
    assert may_list(cp, old, "secrets") and not may_list(cp, old, "pods", "-n", "default")
    [listed] = json.loads(cp.run("kubeboot", "access", "list", "-o", "json").out)["access"]
    assert (listed["name"], listed["state"]) == (name, "valid")
    kubectl(cp, "create", "rolebinding", "further", "--clusterrole=view", f"--user={listed['user']}")
    assert may_list(cp, old, "pods", "-n", "default")
    cp.run("kubeboot", "etcd", "snapshot", "save", "/root/access.db")

    cp.run("kubeboot", "access", "revoke", name)
    eventually("the revocation", 5, lambda: not may_list(cp, old, "secrets"))
    assert "the signer limits it" in issue_access(cp, new, name, "--role", "view", "--ttl", "400d")
    assert may_list(cp, new, "pods", "-A") and not may_list(cp, new, "secrets")
    assert not may_list(cp, old, "pods") and not may_list(cp, old, "pods", "-n", "default")

    preview = cp.run("kubeboot", "etcd", "snapshot", "restore", "/root/access.db", "--dry-run", "-o", "json")
    assert f"{name} have lost their access" in preview.out
    refused = cp.run("kubeboot", "access", "issue", "system:admin", "--role", "view", check=False)
    assert refused.code == 2 and "reserved" in refused.err


def test_an_editor_is_refused_a_pod_that_mounts_the_host(cp: Machine) -> None:
    editors.require_confined(cp)


@pytest.fixture(scope="module")
def issuer(cp: Machine) -> oidc.Issuer:
    started = oidc.Issuer(cp)
    started.start()
    return started


def test_a_user_logs_in_through_oidc_and_gets_the_rights_of_their_group(
    cp: Machine, issuer: oidc.Issuer
) -> None:
    done = cp.run(
        "kubeboot", "init", "--config", "-", stdin=issuer.cluster_file(usernamePrefix="", groupsPrefix="")
    )
    assert "OIDC" not in done.out + done.err
    for group, role in (("on-call", "cluster-admin"), ("readers", "view")):
        kubectl(cp, "create", "clusterrolebinding", group, f"--clusterrole={role}", f"--group={group}")
    ann, ben = issuer.login("ann", groups=["on-call"]), issuer.login("ben", groups=["readers"])
    eventually("the login", 60, lambda: cp.run("kubeboot", "status", ann, check=False).code == 0)
    assert "checks" in cp.run("kubeboot", "doctor", "-o", "json", ann, check=False).out
    cp.run("kubectl", ben, "get", "pods", "--all-namespaces")
    cp.run("kubeboot", "addon", "list", ben)
    assert 'User "ben" cannot list resource "nodes"' in cp.run("kubeboot", "status", ben, check=False).err
    assert (
        'User "guest" cannot' in cp.run("kubeboot", "addon", "list", issuer.login("guest"), check=False).err
    )
    anonymous = ("--cacert", f"{PKI}/ca.crt", "-w", "%{http_code}", f"https://{cp.address}:6443/version")
    assert cp.run("curl", "-so", "/dev/null", *anonymous).out == "401"


def test_oidc_tokens_with_reserved_names_or_wrong_claims_are_refused(
    cp: Machine, issuer: oidc.Issuer
) -> None:
    for claim, value in (
        ("sub", "system:kube-controller-manager"),
        ("sub", "kubeboot:alice:3f9c2a1b"),
        ("groups", ["readers", "system:masters"]),
        ("groups", "kubeadm:cluster-admins"),
        ("aud", "another-client"),
        ("exp", 1),
    ):
        done = cp.run("kubeboot", "status", issuer.login("refused", **{claim: value}), check=False)
        assert "from your kubeconfig's plugin (401)" in done.err, value
    # The switch to the hardened profile then shows that an API server starts while its issuer is down.
    cp.run("systemctl", "stop", oidc.UNIT)
    assert "[WARNING OIDCIssuer]" in cp.run("kubeboot", "doctor", check=False).out


def test_without_a_policy_all_pods_reach_the_server(cp: Machine) -> None:
    shop.create(cp)
    assert admitted(cp) == admitted(cp, 8080) == CLIENTS


def test_an_ingress_policy_controls_which_pods_reach_the_server(cp: Machine) -> None:
    block = FROM % f"ipBlock: {{cidr: 10.244.0.0/16, except: [{shop.address(cp, 'guest')}/32]}}"
    for spec, at_80, at_8080 in (
        (DENY_ALL, (), ()),
        (ONLY_FRIEND, {"friend"}, {"friend"}),
        (ONLY_STREET, {"guest"}, {"guest"}),
        (block, CLIENTS - {"guest"}, CLIENTS - {"guest"}),
        ("podSelector: {}, ingress: [{ports: [{port: 80}]}]", CLIENTS, ()),
    ):
        with policy(cp, spec):
            await_admitted(cp, *at_80)
            assert admitted(cp, 8080) == set(at_8080), spec
            [server] = get(cp, "-n", "shop", "pod/server")["status"]["containerStatuses"]
            assert server["ready"], "the kubelet's probes pass"
        await_admitted(cp, *CLIENTS)


def test_the_documented_policy_lets_an_api_server_reach_pods_on_other_machines(cp: Machine) -> None:
    page = (TOP / "docs/pod-network.md").read_text()
    [script] = re.findall(r"(?ms)^kubectl apply -f - <<END\n.*?^END$", page)

    def answers(port: int) -> bool:
        path = f"/api/v1/namespaces/shop/pods/server:{port}/proxy/"
        return cp.run("timeout", "5", *KUBECTL, "get", "--raw", path, check=False).code == 0

    assert answers(80)
    with policy(cp, DENY_ALL):
        await_admitted(cp)
        assert not answers(8080)  # the existing connection to port 80 would continue
        cp.run("env", f"KUBECONFIG={ADMIN}", "bash", "-c", script)
        eventually("the API server to be admitted", 60, lambda: answers(8080))
        assert not admitted(cp)
        kubectl(cp, "delete", "networkpolicy", "-n", "shop", "machines")
    await_admitted(cp, *CLIENTS)


def test_an_egress_policy_can_allow_only_dns(cp: Machine) -> None:
    dns = "{namespaceSelector: {}, podSelector: {matchLabels: {k8s-app: kube-dns}}}"
    egress = f"[{{to: [{dns}], ports: [{{port: 53, protocol: UDP}}, {{port: 53}}]}}]"
    lookup = ("timeout", "5", "nslookup", "kubernetes.default.svc.cluster.local")
    with policy(
        cp, f"podSelector: {{matchLabels: {{is: stranger}}}}, policyTypes: [Egress], egress: {egress}"
    ):
        await_admitted(cp, "friend", "guest")
        assert all(shop.succeeds(cp, "stranger", *lookup) for _ in range(5))
        assert reaches(cp, "friend", "stranger"), "responses are still allowed"


def has_labels(machine: Machine) -> bool:
    return policy_labels.TABLE[1] in machine.run("nft", "list", "tables").out


def test_an_ingress_policy_leaves_outgoing_connections_alone(lab: Lab, cp: Machine) -> None:
    worker, delete = lab["worker-1"], ("nft", "delete", "table", *policy_labels.TABLE)
    lookup = ("timeout", "3", "nslookup", "kubernetes.default.svc.cluster.local")
    with policy(cp, ONLY_FRIEND):
        await_admitted(cp, "friend")
        worker.run(*delete)
        eventually("the table to return", 10, lambda: has_labels(worker))
        assert reaches(cp, "server", "guest") and shop.succeeds(cp, "server", *lookup)
        with policy_gap.connection(cp, worker) as gets_reply:
            assert gets_reply()

        worker.run("systemctl", "stop", packet_rules.UNIT)
        worker.run(*delete)
        assert not reaches(cp, "server", "guest") and not shop.succeeds(cp, "server", *lookup)
        assert "[ERROR PolicyLabels]" in worker.run("kubeboot", "doctor", check=False).out
        with policy_gap.connection(cp, worker) as gets_reply:
            worker.run("systemctl", "start", packet_rules.UNIT)
            assert reaches(cp, "server", "guest")
            assert not gets_reply(), "a connection from before both tables can never be labelled"


def test_a_policy_survives_restarts_of_the_enforcer_kube_proxy_and_flannel(lab: Lab, cp: Machine) -> None:
    worker, intrusions = lab["worker-1"], []
    with policy(cp, ONLY_FRIEND):
        await_admitted(cp, "friend")
        before = worker.run("pgrep", "-x", "netpol").out
        with repeatedly(lambda: intrusions.append(reaches(cp, "stranger")), 0.05):
            worker.run(*KILL_ENFORCER)
            await_admitted(cp, "friend")
        assert worker.run("pgrep", "-x", "netpol").out != before and intrusions and not any(intrusions)
        for namespace, labels in (("kube-system", "k8s-app=kube-proxy"), ("kube-flannel", "app=flannel")):
            kubectl(cp, "-n", namespace, "delete", "pods", "-l", labels)
            await_pods(cp, "-n", namespace, "-l", labels)
            assert admitted(cp) == {"friend"}


@contextlib.contextmanager
def only_the_friend_gets_in(cp: Machine) -> Iterator[list[str]]:
    """Isolate the shop while two pods knock. The friend must reach the addresses that the block lists."""
    addresses: list[str] = []
    with policy(cp, ALL_ONLY_FRIEND):
        await_admitted(cp, "friend")
        with knocking(cp, cp, "guest") as denied, knocking(cp, cp, "friend") as allowed:
            yield addresses
            for address in addresses:
                fetch = ("timeout", "2", "wget", "-qO-", f"http://{address}")
                eventually(address, 120, functools.partial(shop.succeeds, cp, "friend", *fetch))
            time.sleep(3)
    assert not denied
    assert addresses and set(addresses) <= allowed.keys()


def test_a_denied_peer_never_reaches_a_new_pod(cp: Machine) -> None:
    names = ("first", "second", "third")
    with only_the_friend_gets_in(cp) as addresses:
        for name in names:
            run_pod(cp, name, "--namespace=shop", nodeName="worker-1")
        await_pods(cp, "-n", "shop", *names)
        addresses += (get(cp, "-n", "shop", f"pod/{name}")["status"]["podIP"] for name in names)
    kubectl(cp, "-n", "shop", "delete", "pods", "--grace-period=1", *names)


def test_a_denied_peer_never_reaches_a_pod_while_the_enforcer_is_replaced(cp: Machine) -> None:
    daemon_set = f"daemonset/{network_policies.NAME}"
    with only_the_friend_gets_in(cp) as addresses:
        pods = ("pods", "-l", network_policies.LABELS)
        kubectl(cp, "-n", "kube-system", "delete", *pods)
        kubectl(cp, "-n", "kube-system", "rollout", "status", daemon_set, "--timeout=180s")
        addresses.append(shop.address(cp, "server"))


def test_a_denied_peer_never_reaches_a_pod_during_a_reboot(lab: Lab, cp: Machine) -> None:
    worker, former = lab["worker-1"], shop.address(cp, "server")
    with only_the_friend_gets_in(cp) as addresses:
        power.power(lab, worker, "stop")
        power.boot(lab, worker.name)
        eventually("the server's new address", 180, lambda: shop.address(cp, "server") not in ("", former))
        addresses.append(shop.address(cp, "server"))
    await_admitted(cp, *CLIENTS)


def test_pods_with_a_policy_get_no_new_connections_while_the_enforcer_is_down(lab: Lab, cp: Machine) -> None:
    worker = lab["worker-1"]
    with policy(cp, ONLY_FRIEND):
        await_admitted(cp, "friend")
        worker.run("systemctl", "stop", "kubelet")  # the kubelet would restart the enforcer
        worker.run(*KILL_ENFORCER)
        await_admitted(cp)
        assert reaches(cp, "friend", "stranger"), "a pod without a policy is not affected"
        found = worker.run("kubeboot", "doctor", check=False).out
        assert "NetworkPolicies" in found and "cannot accept or open new connections" in found
        worker.run("systemctl", "start", "kubelet")
        await_admitted(cp, "friend")


def test_enforcement_can_be_disabled_after_a_crash_and_enabled_again(lab: Lab, cp: Machine) -> None:
    with policy(cp, ONLY_FRIEND):
        for argv in (("systemctl", "stop", "kubelet"), KILL_ENFORCER, ("systemctl", "start", "kubelet")):
            lab["worker-1"].run(*argv)
        cp.run("kubeboot", "init", "--network-policies=false")
        await_admitted(cp, *CLIENTS)
        eventually("the labels to go", 10, lambda: not has_labels(cp))
        assert policy_gate.NAME not in cp.run("sh", "-c", "nft list tables; cat /etc/cni/net.d/*").out
        cp.run("kubeboot", "init")
        assert admitted(cp) == CLIENTS, "the stored setting is kept"
        plan = cp.run("kubeboot", "init", "--network-policies=true", "--dry-run")
        assert "shop/tried" in plan.out + plan.err
        cp.run("kubeboot", "init", "--network-policies=true")
        await_admitted(cp, "friend")


def test_by_default_a_pod_that_violates_baseline_runs_with_a_warning(cp: Machine) -> None:
    said = run_pod(cp, "curious", hostPID=True)
    assert "would violate PodSecurity" in said and "pod/curious created" in said
    await_pods(cp, "curious")


def test_the_cluster_moves_to_the_hardened_profile(lab: Lab, cp: Machine) -> None:
    plan = cp.run("kubeboot", "init", "--profile", "hardened", "--dry-run").out
    assert "control-plane/admission-config" in plan and "control-plane/kube-apiserver" in plan
    cp.run("kubeboot", "init", "--profile", "hardened")
    lab["worker-1"].run(*join_command(cp))
    assert benchmark.failed(cp, lab["worker-1"]) == benchmark.OPEN
    assert cp.run("kubeboot", "init", "--dry-run").out.count("\n  ~") == 0
    assert ill(cp) == []


def test_the_hardened_profile_rejects_baseline_violations_and_runs_other_pods(cp: Machine) -> None:
    said = run_pod(cp, "nosy", hostPID=True)
    assert "violates PodSecurity" in said and "created" not in said
    assert "created" in run_pod(cp, "nosy", "--namespace=kube-system", hostPID=True)
    run_pod(cp, "polite")
    await_pods(cp, "polite", "curious")
