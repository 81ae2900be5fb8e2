"""Fakes for the functions behind the commands, to test the options passed in and the output printed."""

from __future__ import annotations

import datetime
import json
import pathlib
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Any
from unittest import mock

from kubeboot.cluster.machine import cluster_access
from kubeboot.cluster.options import InitResult, JoinResult, ResetResult, TokenCreateResult
from kubeboot.engine.values import Secret
from kubeboot.kube.bootstrap import bootstrap_tokens
from kubeboot.operations.doctor import examination
from kubeboot.operations.etcd import member, repair, restore, set_aside, snapshot
from kubeboot.operations.etcd import status as etcd_status
from kubeboot.operations.remote import exec as fleet_exec
from kubeboot.operations.remove import down, reset
from kubeboot.operations.setup import init, join
from kubeboot.operations.setup.check_machine import run_preflight
from kubeboot.operations.status import status
from kubeboot.operations.status.status import Status
from kubeboot.operations.support import archive
from kubeboot.operations.up import apply, plan

TOKEN = "abcdef.0123456789abcdef"
PIN = f"sha256:{'1f' * 32}"
JOIN = ("join", "10.0.0.11:8443", "--token", TOKEN, "--discovery-token-ca-cert-hash", PIN)
LINE = f"kubeboot join 10.0.0.11:8443 --token {TOKEN} --discovery-token-ca-cert-hash {PIN}"
SOON = datetime.datetime(2099, 1, 2, 3, 4, tzinfo=datetime.UTC)

FUNCTIONS: dict[str, Callable[..., Any]] = {
    "init": init.init,
    "join": join.join,
    "reset": reset.reset,
    "preflight": run_preflight,
    "status": status.read_status,
    "doctor": examination.examine,
    "support": archive.pack,
    "administrator": cluster_access.connect_with_kubeconfig,
    "kubeconfig": cluster_access.read_kubeconfig,
    "token create": cluster_access.create_token,
    "token list": bootstrap_tokens.list_all,
    "token delete": bootstrap_tokens.delete,
    "up": apply.up,
    "plan": plan.plan,
    "down": down.down,
    "exec": fleet_exec.execute,
    "etcd status": etcd_status.status,
    "etcd member": member.set_up_member,
    "etcd export": member.export,
    "etcd remove": member.remove,
    "etcd set-aside": set_aside.run,
    "etcd recover": repair.recover,
    "etcd restore": restore.restore,
    "etcd snapshot save": snapshot.save,
    "etcd snapshot status": snapshot.status,
}
"""The functions that commands call, each under a short name."""
SECOND = ("preflight", "kubeconfig", "token create", "token delete")
"""The functions that receive the command-line input as their second argument."""


def replaced(name: str, *by: Any, **how: Any) -> AbstractContextManager[Any]:
    """Patch one of FUNCTIONS in the module that defines it, because commands import it when they run."""
    function = FUNCTIONS[name]
    return mock.patch.object(sys.modules[function.__module__], function.__name__, *by, **how)


class Actions:
    """A fake for every action, which records the options and returns a preset result."""

    def __init__(self) -> None:
        self.asked: list[Any] = []
        self.answers: dict[str, Any] = {
            "init": InitResult(3, 2, 1.5, "/etc/kubernetes/admin.conf", "10.0.0.11:8443", Secret(LINE), SOON),
            "join": JoinResult(4, 0, 2.0, "w-1", "kubernetes"),
            "reset": ResetResult(5, 0, 3.0),
            "kubeconfig": Secret("apiVersion: v1\nkind: Config\n"),
            "token create": TokenCreateResult(Secret(TOKEN), SOON, None),
            "token list": (),
            "token delete": True,
            "status": Status(),
            "preflight": ((), 12),
        }

    def stand_in(self, name: str) -> Callable[..., Any]:
        def act(*arguments: Any) -> Any:
            self.asked.append(arguments[name in SECOND])
            answer = self.answers[name]
            if isinstance(answer, BaseException):
                raise answer
            return answer

        return act


def cluster_file(path: pathlib.Path, **fields: object) -> pathlib.Path:
    """Write a cluster file with these fields and return its path."""
    path.write_text(json.dumps({"apiVersion": "kubeboot.io/v1alpha1", "kind": "Cluster", **fields}))
    return path
