"""`kubeboot restore --drill` with its real steps on the in-memory machine `spare`."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import json
import threading
from collections.abc import Mapping
from typing import Any
from unittest import mock

import pytest

from kubeboot.base import errors
from kubeboot.base.paths import MANIFEST_DIR
from kubeboot.components.cluster import drill_machine
from kubeboot.config.derived import ENCRYPTION_CONFIG
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine import failpoints
from kubeboot.fleet.options import FleetOptions
from kubeboot.inventory.model import Inventory, Machine
from kubeboot.kube.clients.api import ApiError
from kubeboot.operations.backup import contents, drill, restore, restored_objects
from kubeboot.operations.remove import leave_cluster
from kubeboot.operations.up import apply, plan
from kubeboot.pki import kubeconfig
from kubeboot.steps.restarts import API_SERVER
from tests.fakes import backups
from tests.fakes.api import FakeApi
from tests.fakes.deaths import Killed, Killer, Place, Recorder
from tests.fakes.site import Site
from tests.fakes.world import State, World

pytestmark = pytest.mark.sim

ELSEWHERE = "production.invalid"
CONNECTED = {
    "controlPlaneEndpoint": f"{ELSEWHERE}:8443",
    "loadBalancer": {"virtualIP": {"address": "192.0.2.100"}},
    "etcd": {"external": {"endpoints": [f"https://{ELSEWHERE}:2379"]}, "snapshots": {"command": ELSEWHERE}},
    "apiServer": {
        "encryptSecrets": True,
        "extraEnvs": [{"name": "HTTPS_PROXY", "value": ELSEWHERE}],
        "extraArgs": [
            {"name": name, "value": f"https://{ELSEWHERE}"}
            for name in ("etcd-servers-overrides", "oidc-issuer-url", "audit-webhook-config-file")
        ],
    },
    "patches": {
        "inline": [
            {
                "target": "kube-apiserver",
                "patch": "spec: {containers: [{name: kube-apiserver, args: "
                f"[--etcd-servers={ELSEWHERE}, --runtime-config, api/all=true]}}]}}",
            }
        ]
    },
}
"""Settings with which a control plane contacts other machines."""


@functools.cache
def backup() -> contents.Backup:
    return contents.examine(backups.archive_of(backups.running_site()))


class Spare(World):
    """A machine whose kubelet registers no Node."""

    def _controllers(self) -> None:
        pass

    def _exists(self, version: str, kind: str, name: str, space: str | None = None) -> bool:
        return False


class Drill(Site):
    """Once the spare machine's API server runs, it serves a copy of the original's objects."""

    def __init__(self, state: State | None = None) -> None:
        super().__init__(backups.running_site().save())
        self.backup = backup()
        self.spare = self.worlds["spare"] = Spare("spare", address="192.0.2.50")
        self.spare.api.objects = dict(self.api.objects)
        self.api, self.host = self.spare.api, self.spare.host
        if state:
            self.spare.restore(state)

    def options(self, *names: str) -> FleetOptions:
        machines = tuple(Machine(name, frozenset({"control_plane"})) for name in names or ("spare",))
        return FleetOptions(ClusterSpec(), Inventory("spare.ini", machines))

    def call(self, command: Any, options: object) -> Any:
        with self._command():
            return command(options, self.events.append, lambda machine: self.worlds[machine.name].host)

    def run(self, *names: str, dry_run: bool = False) -> drill.DrillResult:
        return self.call(drill.drill, drill.DrillOptions(self.options(*names), self.backup, dry_run))


@functools.cache
def finished() -> State:
    site = Drill()
    assert site.run().passed, site.events[-2]
    return site.spare.save()


def test_a_rerun_changes_nothing_and_reports_all_objects() -> None:
    site = Drill(finished())
    result, secrets = site.run(), len(site.first.api.list("v1", "Secret"))
    assert result.passed and result.fleet.clean and site.api.objects == site.first.api.objects
    assert secrets and result.secrets == restored_objects.Secrets(secrets, secrets, {})
    assert result.objects and (result.objects.counts["Node"], result.objects.counts["Deployment.apps"]) == (
        2,
        1,
    )


def test_only_etcd_and_an_api_server_run_and_only_the_encryption_keys_are_installed() -> None:
    site = Drill(finished())
    host, written = site.host, {file.data for file in site.host.files.values()}
    assert sorted(host.listdir(MANIFEST_DIR)) == ["etcd.yaml", "kube-apiserver.yaml"]
    assert set(filter(site.spare.runs, host.systemd.units)) == {"containerd.service", "kubelet.service"}
    assert [path for path, file in site.backup.files.items() if file.data in written] == [ENCRYPTION_CONFIG]
    config = kubeconfig.decode(host.files[drill_machine.KUBECONFIG].data)
    assert (config.cluster, config.server) == ("shop-drill", "https://127.0.0.1:6443")


def test_no_setting_of_the_original_leads_to_another_machine() -> None:
    site = Drill()
    spec = ClusterSpec.model_validate_json(json.dumps(CONNECTED))
    others = {*site.host.files, "/var/lib/etcd/member/snap/db"}
    without_keys = {path: file for path, file in site.backup.files.items() if not path.endswith(".key")}
    site.backup = dataclasses.replace(site.backup, spec=spec, files=without_keys)
    with mock.patch.object(site.host, "dial", wraps=site.host.dial) as dial:
        assert site.run().passed
    assert {call.args[0] for call in dial.call_args_list} == {"127.0.0.1"}
    files = {path: file.data for path, file in site.host.files.items() if path not in others}
    assert [path for path, data in files.items() if ELSEWHERE.encode() in data or b"192.0.2." in data] == []
    assert b"--runtime-config=api/all=true" in files[API_SERVER]


def test_a_dry_run_changes_nothing() -> None:
    site = Drill()
    before, result = site.spare.save(), site.run(dry_run=True)
    assert not result.passed and not result.fleet.failed and site.spare.save() == before
    assert {("spare", "restore/data"), ("spare", "drill/objects")} <= site.differences().keys()


@pytest.mark.parametrize(
    ("names", "reason"),
    [(("cp-1",), "KB_MEMBER"), (("w-1",), "KB_MEMBER"), (("spare", "w-1"), "KB_INVENTORY")],
)
def test_machines_of_a_cluster_are_refused(names: tuple[str, ...], reason: str) -> None:
    site = Drill()
    before = site.save(), site.spare.save()
    with pytest.raises(errors.KubebootError) as raised:
        site.run(*names)
    assert raised.value.reason == reason and (site.save(), site.spare.save()) == before


def test_no_command_turns_a_drill_into_a_cluster() -> None:
    site = Drill(finished())
    fleet, other = site.options(), dataclasses.replace(site.backup, sha256="0" * 64)
    for command, options in (
        (drill.drill, drill.DrillOptions(fleet, other)),
        (restore.restore, restore.RestoreOptions(fleet, site.backup)),
        (apply.up, fleet),
        (plan.plan, fleet),
    ):
        with pytest.raises(errors.Occupied, match="runs a restore drill"):
            site.call(command, options)
    assert site.spare.save() == finished()
    assert leave_cluster.plan_leaving(site.host, mock.Mock(side_effect=AssertionError)).steps == ()


def failing(api: FakeApi, method: str, messages: Mapping[str, str]) -> Any:
    """Fail each request that has one of these kinds or names among its arguments."""
    real = getattr(api, method)

    def request(*args: str, **more: Any) -> Any:
        for word in messages.keys() & args:
            raise ApiError(messages[word], status=500)
        return real(*args, **more)

    return mock.patch.object(api, method, request)


def test_an_undecryptable_secret_is_named_although_the_api_server_is_never_ready() -> None:
    site = Drill(finished())
    with (
        failing(site.api, "list", {"Secret": "unable to transform key"}),
        failing(site.api, "get", {"kubeboot-fleet": "no matching prefix found"}),
        mock.patch.object(site.api, "readiness_problem", return_value="informer-sync failed"),
    ):
        result = site.run()
    (host,) = result.fleet.failed
    assert not result.passed and host.reason == "KB_BACKUP"
    assert "Secrets cannot be decrypted: kube-system/kubeboot-fleet (" in host.message


def test_a_kind_that_needs_a_workload_is_a_warning_and_any_other_unreadable_kind_fails() -> None:
    site = Drill(finished())
    with failing(site.api, "list", {"Node": "conversion webhook for v1 failed"}):
        assert site.run().passed and "Node was not checked" in str(site.events)
    with failing(site.api, "list", {"Node": "unexpected EOF"}):
        assert not site.run().passed and "cannot be read: Node" in str(site.events)


def test_a_kms_plugin_must_run_on_the_machine() -> None:
    site = Drill()
    config = b"resources: [{providers: [{kms: {name: vault, endpoint: 'unix:///run/kms.sock'}}]}]"
    site.backup = dataclasses.replace(site.backup, encryption=config)
    before = site.spare.save()
    assert site.run().fleet.failed and "DrillKMS" in str(site.events) and site.spare.save() == before
    site.host.write("/run/kms.sock", b"")
    assert site.run().passed and b"/run/kms.sock" in site.host.files[API_SERVER].data


def watched(callback: Recorder | Killer) -> contextlib.AbstractContextManager[object]:
    return mock.patch.object(failpoints, "create_hook", return_value=failpoints.FailpointCallback(callback))


def kill_and_continue(place: Place) -> bool:
    site, killer = Drill(), Killer(place, threading.Event())
    with watched(killer), contextlib.suppress(Killed):
        site.run()
    assert site.run().passed, place
    return killer.done


@pytest.mark.slow
def test_a_drill_that_was_killed_halfway_through_its_data_resumes() -> None:
    assert kill_and_continue(("restore/data", "after-3"))


@pytest.mark.chaos
def test_a_drill_resumes_from_each_of_its_own_failpoints() -> None:
    recorder, site = Recorder(), Drill()
    with watched(recorder):
        site.run()
    own = sorted({place for place in recorder.places if place[0].startswith(("restore/", "drill/"))})
    assert own and all(map(kill_and_continue, own))
