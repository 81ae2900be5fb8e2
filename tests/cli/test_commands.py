"""Commands that print credentials or report state: kubeconfig, token, status and preflight."""

from __future__ import annotations

import datetime
import json
from pathlib import Path

import pytest

from kubeboot.cli.commands import kubeconfig
from kubeboot.cluster.options import TokenCreateResult
from kubeboot.engine.values import Secret
from kubeboot.kube.bootstrap.bootstrap_tokens import StoredToken
from kubeboot.operations.status.status import CertificateStatus, NodeStatus, PodStatus, Status
from kubeboot.pki import tokens
from kubeboot.preflight.model import Finding
from tests.cli.actions import LINE, SOON, TOKEN, Actions
from tests.cli.support import golden, run


def test_kubeconfig_prints_only_the_kubeconfig_on_stdout(acts: Actions) -> None:
    ran = run("kubeconfig", "--server", "https://k8s.example.org:8443/")
    assert (ran.code, ran.out, ran.err) == (0, "apiVersion: v1\nkind: Config\n", "")
    assert acts.asked == ["https://k8s.example.org:8443"]


@pytest.mark.parametrize("server", ["k8s:8443", "http://k8s", "https://", "https://a b", "https://k8s:99999"])
def test_kubeconfig_refuses_an_invalid_server_url(acts: Actions, server: str) -> None:
    assert (run("kubeconfig", "--server", server).code, acts.asked) == (2, [])


@pytest.mark.parametrize(
    ("variable", "file"),
    [
        ("", "~/.kube/config"),
        (":", "~/.kube/config"),
        (":{0}/b", "{0}/b"),
        ("{0}/none:{0}/b::{0}/a", "{0}/b"),  # the first that exists
        ("{0}/none:{0}/new", "{0}/new"),  # or else the last
    ],
)
def test_the_user_kubeconfig_is_the_file_that_kubectl_writes_to(
    variable: str, file: str, tmp_path: Path
) -> None:
    for name in ("a", "b"):
        (tmp_path / name).touch()
    assert kubeconfig.user_kubeconfig(variable.format(tmp_path)) == file.format(tmp_path)


def test_token_create_prints_the_token(acts: Actions) -> None:
    ran = run("token", "create", "--ttl", "2h", "--description", "rack 7", "--usages", "signing")
    assert (ran.code, ran.out) == (0, f"{TOKEN}\n")
    assert "2099-01-02 03:04 UTC" in ran.err
    (found,) = acts.asked
    assert (found.ttl, found.description, found.usages) == (
        datetime.timedelta(hours=2),
        "rack 7",
        ("signing",),
    )
    assert (found.token, found.join_command) == (None, False)


def test_token_create_prints_the_join_command(acts: Actions) -> None:
    acts.answers["token create"] = TokenCreateResult(Secret(TOKEN), SOON, Secret(LINE))
    assert run("token", "create", TOKEN, "--print-join-command").out == f"{LINE}\n"
    assert (acts.asked[0].token, acts.asked[0].join_command) == (Secret(TOKEN), True)
    assert json.loads(run("token", "create", "-o", "json").out)["joinCommand"] == LINE


@pytest.mark.parametrize(
    "line",
    [
        ("create", "nonsense"),
        ("create", "--usages", "everything"),
        ("create", "--groups", "system:masters"),
        ("create", "--groups", "system:bootstrappers:"),
        ("create", "--ttl", "soon"),
        ("create", "--description", "two\nlines"),
        ("create", TOKEN, "--token-file", "x"),
        ("create", TOKEN, TOKEN),
        ("delete",),
        ("delete", "ABC"),
        ("delete", "abcdef", "abcdef."),
        ("list", "abcdef"),
        ("creat",),
        (),
    ],
)
def test_invalid_token_command_lines_are_usage_errors(acts: Actions, line: tuple[str, ...]) -> None:
    ran = run("token", *line)
    assert (ran.code, ran.out, acts.asked) == (2, "", [])
    assert "0123456789abcdef" not in ran.err


def test_token_list(acts: Actions) -> None:
    past = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)
    acts.answers["token list"] = (
        StoredToken(tokens.parse(TOKEN), None, "for rack 7"),
        StoredToken(tokens.parse("zzzzzz.0123456789abcdef"), past, "", ("signing",)),
    )
    assert run("token", "list").out == (
        "ID      EXPIRES IN  USAGES                  DESCRIPTION\n"
        "abcdef  never       authentication,signing  for rack 7\n"
        "zzzzzz  expired     signing\n"
    )
    assert [t["id"] for t in json.loads(run("token", "list", "-o", "json").out)["tokens"]] == [
        "abcdef",
        "zzzzzz",
    ]


def test_token_list_prints_nothing_without_tokens(acts: Actions) -> None:
    assert (run("token", "list").out, run("token", "list").code) == ("", 0)


def test_token_delete_accepts_ids_and_full_tokens(acts: Actions) -> None:
    assert run("token", "delete", "abcdef", "zzzzzz.0123456789abcdef").code == 0
    assert acts.asked == ["abcdef", "zzzzzz"]
    acts.answers["token delete"] = False
    ran = run("token", "delete", "abcdef")
    assert (ran.code, "reason KB_NO_TOKEN" in ran.err) == (1, True)


def test_token_generate_does_not_contact_the_cluster(acts: Actions) -> None:
    first, second = run("token", "generate"), run("token", "generate")
    assert tokens.parse(first.out).text + "\n" == first.out != second.out
    assert acts.asked == []


def test_status(acts: Actions) -> None:
    acts.answers["status"] = Status(
        nodes=(
            NodeStatus("cp-1", "control-plane", True, "v1.37.3", "10.0.0.11", "containerd://2.3.7"),
            NodeStatus("w-1", "worker", False, "v1.37.3", "10.0.0.12", "containerd://2.3.7"),
        ),
        pods=(PodStatus("kube-system", "coredns-1", "cp-1", True, 0, "Running"),),
        certificates=(
            CertificateStatus("/etc/kubernetes/pki/apiserver.crt", 364),
            CertificateStatus("/var/lib/kubelet/pki/kubelet-client-current.pem", 12),
            CertificateStatus("/etc/kubernetes/pki/ca.crt", None, authority=True),
        ),
    )
    ran = run("status")
    assert ran.code == 1
    golden("cli-status.txt", ran.out)
    found = json.loads(run("status", "-o", "json").out)
    assert (found["healthy"], found["nodes"][1]["ready"], found["certificates"][1]["daysLeft"]) == (
        False,
        False,
        12,
    )


def test_status_reports_an_unreachable_api_or_a_missing_cluster(acts: Actions) -> None:
    acts.answers["status"] = Status(problem="connection refused")
    ran = run("status")
    assert (ran.code, ran.out) == (1, "cannot reach the API: connection refused\n")
    acts.answers["status"] = Status()
    assert run("status").out == "there is no cluster on this machine\n"


def test_preflight_prints_every_finding_with_its_fix(acts: Actions) -> None:
    acts.answers["preflight"] = (
        (
            Finding("Swap", "swap is on: /dev/sda2", "swapoff -a", "warning"),
            Finding("Port-6443", "port 6443 is held by nginx (pid 7)", "stop it", host="cp-1"),
        ),
        61,
    )
    ran = run("preflight", "--ignore-preflight-errors", "Swap")
    assert ran.code == 3
    assert acts.asked[0] == {"Swap"}
    golden("cli-preflight.txt", ran.out)
    assert [f["name"] for f in json.loads(run("preflight", "-o", "json").out)["findings"]] == [
        "Swap",
        "Port-6443",
    ]


def test_preflight_without_findings_prints_a_summary_and_succeeds(acts: Actions) -> None:
    ran = run("preflight")
    assert (ran.code, ran.out, ran.log) == (0, "12 checks: no errors, no warnings\n", None)
