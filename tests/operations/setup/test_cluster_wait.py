"""`join` waits for a cluster that is still being created, but not for one that is wrong."""

from __future__ import annotations

import datetime
import itertools
import random
import types
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors, waiting, yaml_text
from kubeboot.kube.bootstrap import discovery
from kubeboot.kube.clients.api import ApiAccessDenied, ApiConnectionError
from kubeboot.kube.objects import cluster
from kubeboot.operations.setup import cluster_wait
from kubeboot.pki import tokens
from tests.cli.actions import PIN, TOKEN
from tests.fakes.clock import Clock
from tests.fakes.datacentre.centre import DataCentre

AT = "192.0.2.11:8443"
TRANSIENT = (
    discovery.unreachable(AT, "connection refused"),
    discovery.cluster_info_forbidden(AT, "forbidden"),
    discovery.no_cluster_info(AT),
    discovery.unknown_token(AT, tokens.parse(TOKEN)),
    discovery.unsigned_token(AT, 60),
    ApiConnectionError("connection reset"),
    ApiAccessDenied("no role yet", status=403),
    errors.Unreachable("no settings yet", reason=cluster.NOT_KUBEBOOT),
    errors.Unreachable("no upload yet", reason="KB_NO_CERTIFICATES"),
)
FINAL = (
    discovery.not_pinned(AT, [PIN], []),
    discovery.wrong_token_secret(AT, tokens.parse(TOKEN)),
    discovery.not_kubernetes(AT, "it does not use TLS"),
    discovery.cluster_info_changed(AT),
    cluster.MadeByKubeadm(),
    errors.KubebootError("the upload is incomplete", reason="KB_NO_CERTIFICATES"),
)
MINUTE = datetime.timedelta(minutes=1)


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(waiting, "CLOCK", types.SimpleNamespace(now=clock, pause=lambda s, _: clock.wait(s)))
    return clock


def test_any_sequence_of_transient_states_is_outlasted_and_each_is_reported_once(clock: Clock) -> None:
    for seed in range(30):
        states, emit = random.Random(seed).choices(TRANSIENT, k=seed), mock.Mock()  # noqa: S311
        assert cluster_wait.ClusterWait(MINUTE, emit).until(mock.Mock(side_effect=[*states, 7])) == 7
        assert emit.call_count == len(set(states))


def test_only_transient_errors_are_delayed_and_all_stay_unchanged(clock: Clock) -> None:
    for error, limit in itertools.product((*TRANSIENT, *FINAL), (MINUTE, 0 * MINUTE)):
        began = clock.now
        with pytest.raises(errors.KubebootError) as caught:
            cluster_wait.ClusterWait(limit, mock.Mock()).until(mock.Mock(side_effect=error))
        assert caught.value is error
        assert clock.now - began == (limit.total_seconds() if error in TRANSIENT else 0)


@pytest.mark.sim
@pytest.mark.slow
def test_the_commands_in_the_user_data_form_a_cluster_and_reset_removes_the_unit() -> None:
    centre = DataCentre()
    centre.install("cp-1")  # the first machine gets the address in AT
    centre.run(f"cloud-init --control-plane-endpoint {AT} --to seed").require_success()

    def boot(name: str, role: str) -> Any:
        document = yaml_text.load(Path(centre.directory, f"seed/{role}.yaml").read_text())
        for file in document["write_files"]:
            base = Path(file["path"]).name
            centre.write(base, file["content"])
            path = f"/etc/kubernetes/pki/{base}" if base.startswith("ca.") else file["path"]
            centre[name].write(path, file["content"].encode())
        script = Path(centre.directory, "run.sh").read_text()
        return centre.run(script.splitlines()[-2].removeprefix("kubeboot "), on=name)

    early = boot("w-1", "worker")
    assert early.code == 5 and "KB_DISCOVERY_UNREACHABLE" in early.err and not early.changes
    assert early.err.count("waiting up to 5m0s (--wait) for the cluster: cannot reach") == 1
    centre.run("reset --yes", on="w-1").require_success()
    assert not [path for path in centre["w-1"].files if "first-boot" in path]

    for name, role in (("cp-1", "first-control-plane"), ("cp-2", "control-plane"), ("w-1", "worker")):
        boot(name, role).require_success()
    wrong = centre.run(f"join {AT} --token {TOKEN} --discovery-token-ca-cert-hash {PIN}", on="w-2")
    assert "KB_CA_PIN_MISMATCH" in wrong.err and "waiting" not in wrong.err
    pin = Path(centre.directory, "seed/ca-hash").read_text().strip()
    for flag in ("", "--wait 10s"):
        unknown = centre.run(
            f"join {AT} --token {TOKEN} --discovery-token-ca-cert-hash {pin} {flag}", on="w-2"
        )
        assert "KB_TOKEN_UNKNOWN" in unknown.err and ("waiting" in unknown.err) == bool(flag)
