"""The first upgrade of an adopted machine: containerd's unit and configuration, and etcd's old data."""

from __future__ import annotations

import dataclasses
import random

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.components.etcd import upgrade_snapshot, v2_store
from kubeboot.components.runtime import containerd
from kubeboot.components.runtime.kept_containerd import unit
from kubeboot.config.containerd import CONFIG, UNIT
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import Artifacts, ClusterSpec
from kubeboot.engine.plan import Plan
from kubeboot.engine.step import Blocked, Ok, Target
from kubeboot.engine.values import Values
from kubeboot.host import unit_files
from kubeboot.kube.clients.api import NoApi
from kubeboot.operations.upgrade import kept_containerd
from tests.fakes.host import FakeHost
from tests.fakes.source import FakeSource

pytestmark = pytest.mark.sim

NODE = NodeSettings("w-1", "192.0.2.21", "worker", keeps_containerd_config=True)
OFFLINE = ClusterSpec(artifacts=Artifacts(bundle="/bundle"))
PACKAGED = f"/usr/lib/systemd/system/{UNIT}"
START = "[Service]\nExecStart=/usr/bin/containerd"
CRI = '[plugins."io.containerd.grpc.v1.cri"]\n'
SANDBOX = f'{CRI}sandbox_image = "pause:3.9"\n'
LINES = (
    "LimitNOFILE=infinity", "LimitNOFILE=65535", "LimitCORE=0", "RestartSec=1", "Slice=runtime.slice",
    'Environment="HTTPS_PROXY=http://proxy:3128" NO_PROXY=10.0.0.0/8', "EnvironmentFile=-/etc/default/own",
    "Environment=HTTPS_PROXY=http://other", "ExecStartPost=/bin/true", "CPUAffinity=0 1",
    "[Unit]\nRequiresMountsFor=/data /logs\n[Service]",
)  # fmt: skip


def plan(node: NodeSettings = NODE) -> Plan:
    source = FakeSource()
    return Plan("upgrade", node.name, containerd.steps(OFFLINE, node, source.catalog(), source))


def machine(files: dict[str, str]) -> FakeHost:
    host = FakeHost("w-1")
    for path, text in {PACKAGED: START, CONFIG: SANDBOX, **files}.items():
        host.write(path, text.encode())
    return host


def replace_unit(host: FakeHost, node: NodeSettings = NODE) -> unit_files.UnitSettings:
    """Replace the unit and return its settings. The first step runs twice, as after an interruption."""
    steps, target = {step.id: step for step in plan(node).steps}, Target(host, NoApi())
    assert unit.STEP in steps["runtime/unit"].requires
    for name in (unit.STEP, unit.STEP, "runtime/unit"):
        steps[name].apply(target, Values())
        assert steps[unit.STEP].check(target.view, Values()) == Ok()
    return unit_files.read_unit(host, UNIT)


def test_every_setting_of_the_users_unit_stays_in_effect() -> None:
    draw = random.Random(20)  # noqa: S311 - test data
    for _ in range(40):
        start = START + draw.choice(("", " --config /srv/own.toml", " $FLAGS"))
        files = {
            draw.choice((PACKAGED, containerd.UNIT_FILE)): "\n".join((start, *draw.sample(LINES, 4))),
            f"{containerd.UNIT_FILE}.d/override.conf": f"[Service]\n{draw.choice(LINES)}",
            "/etc/default/own": "FLAGS=--log-level=debug",
        }
        host = machine(files)
        before, after = unit_files.read_unit(host, UNIT), replace_unit(host)
        assert after.command == ("/usr/local/bin/containerd", *before.command[1:])
        assert all(after.environment[name].value == each.value for name, each in before.environment.items())
        for key in before.directives.keys() - {("Service", "ExecStart")}:
            assert set(before.values(*key)) <= set(after.values(*key)), files


def test_a_configured_proxy_overrides_the_one_in_the_users_unit() -> None:
    host = machine({PACKAGED: f"{START}\nEnvironment=HTTPS_PROXY=http://old OWN=1"})
    node = dataclasses.replace(NODE, proxy_variables=(("HTTPS_PROXY", "http://new"),))
    found = replace_unit(host, node).environment
    assert (found["HTTPS_PROXY"].value, found["OWN"].value) == ("http://new", "1")
    assert b"PROXY" not in host.files[unit.DROP_IN].data, "the configuration can still change it"


@pytest.mark.parametrize(
    ("files", "found"),
    [
        ({}, ""),
        ({PACKAGED: f"{START}\nLimitNOFILE=infinity"}, "warning ContainerdUnit"),
        ({PACKAGED: "[Service]\nExecStart=/usr/bin/numactl containerd"}, "error ContainerdCommand"),
        ({f"{PACKAGED}.d/own.conf": f"[Service]\nExecStart=\n{START}"}, "error ContainerdCommand"),
        ({CONFIG: f"version = 3\n{SANDBOX}"}, "error SandboxImage"),
        ({CONFIG: CRI}, "error SandboxImage"),
        ({CONFIG: 'imports = ["*.toml"]', "/etc/containerd/own.toml": SANDBOX}, ""),
        (
            {PACKAGED: f"{START} -c /own.toml", "/own.toml": "["},
            "warning ContainerdUnit error ContainerdConfig",
        ),
        ({CONFIG: f'{SANDBOX}systemd_cgroup = false\ncontainerd.default_runtime.runtime_type = ""'}, ""),
        ({CONFIG: f"{SANDBOX}systemd_cgroup = true"}, "error ContainerdSetting"),
        ({CONFIG: f'{SANDBOX}runtimes.a.runtime_type = "io.containerd.runc.v1"'}, "error ContainerdSetting"),
    ],
)
def test_the_plan_reports_containerd_changes_only_for_the_first_upgrade(
    files: dict[str, str], found: str
) -> None:
    host = machine(files)
    findings = kept_containerd.find_problems(host, plan(), OFFLINE)
    assert " ".join(f"{each.level} {each.name}" for each in findings) == found
    replace_unit(host)
    assert not list(kept_containerd.find_problems(host, plan(), OFFLINE)), "only the first upgrade asks"


def test_a_runtime_that_the_new_containerd_ignores_stops_the_upgrade() -> None:
    text = f'{SANDBOX}containerd.runtimes.nvidia.runtime_type = "io.containerd.runc.v2"'
    host, [step] = machine({CONFIG: text}), kept_containerd.preparation_steps(plan())
    host.containerd_config = text.replace("grpc.v1.cri", "cri.v1.runtime")
    assert step.check(Target(host, NoApi()).view, Values()) == Ok()
    host.containerd_config = text  # The dump repeats sections that no plugin reads.
    refused = step.check(Target(host, NoApi()).view, Values())
    assert isinstance(refused, Blocked) and refused.message.endswith(": nvidia")


@pytest.mark.parametrize(
    ("version", "log", "error"),
    [
        ("3.5.33", "No custom content found in both v2store and WAL records.", ""),
        ("3.5.33", "Error: detected custom content in v2store", "keys of the v2 API"),
        ("3.5.33", "Error: detected custom v2 content in WAL records", "keys of the v2 API"),
        ("3.5.33", "Error: failed to open WAL", "could not read"),
        ("3.6.16", 'Error: unknown command "check"', ""),
    ],
)
def test_v2_api_keys_stop_the_upgrade_to_etcd_3_6(
    version: str, log: str, error: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    flags = ("name", "data-dir", "advertise-client-urls", "initial-advertise-peer-urls")
    container = {"image": f"etcd:{version}-0", "command": ["etcd", *(f"--{flag}=x" for flag in flags)]}
    host = machine(
        {"/etc/kubernetes/manifests/etcd.yaml": yaml_text.dump({"spec": {"containers": [container]}})}
    )
    monkeypatch.setattr(upgrade_snapshot, "run_to_end", lambda *_: log)
    step = v2_store.RequireEmptyV2Store(id="upgrade/v2-store", title="", on="w-1")
    try:
        step.apply(Target(host, NoApi()), Values())
        message = ""
    except errors.KubebootError as raised:
        message = raised.message
    assert error in message and bool(error) == bool(message)
