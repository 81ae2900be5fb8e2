"""`up --plan` does what `plan --out` has saved, resumes it, and refuses anything beyond it."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

import pytest

from tests.fakes import settings
from tests.fakes.datacentre.centre import KILLED, DataCentre
from tests.fakes.datacentre.clusters import NEW, OLD, SMALL, Cluster, Report, created, with_hostnames
from tests.variants import long

pytestmark = [pytest.mark.sim, pytest.mark.slow]

SAVE, APPLY = "plan --out reviewed.plan", "up --plan reviewed.plan"
PODS = {"kubelet": {"maxPods": 60}}
THREE, HA = "cp-1 w-1 w-2", "cp-1 cp-2 cp-3 w-1"
DUAL_STACK = {"podSubnet": "10.244.0.0/16,fd00:10:244::/56", "serviceSubnet": "10.96.0.0/12,fd00:10:96::/112"}
CPUS = {"cpuManagerPolicy": "static", "reservedSystemCPUs": "0"}


def saved(cluster: Cluster) -> Path:
    return Path(cluster.centre.directory, "reviewed.plan")


def review(cluster: Cluster, wanted: Mapping[str, Any] | None = None, flags: str = "") -> Report:
    report = cluster.run(f"{SAVE} {flags}", wanted)
    assert report.code in (0, 10) and not report.changes, report.text[-3000:]
    return report


def named(report: Report, action: str) -> set[str]:
    return {
        name for each in report.last["disruptions"] if each["action"] == action for name in each["machines"]
    }


@pytest.mark.parametrize(
    "name", [name if name in ("oidc", "kubeProxy") else long(name) for name in settings.VALUES]
)
def test_a_plan_names_the_setting_and_every_restart(name: str) -> None:
    cluster = created(SMALL)
    needed = (settings.RECIPIENTS,) if name in settings.DESTINATIONS else ()
    wanted = settings.document({each: settings.VALUES[each] for each in (name, *needed)})
    for machine in cluster.names:
        for path, data in settings.FILES.items():
            cluster[machine].write(path, data, 0o600)
    cluster.centre.names["k8s.example.org"] = cluster["cp-1"].address
    plan, pods = review(cluster, wanted), {each["metadata"]["name"] for each in cluster.store.list("pods")}
    done = cluster.run(APPLY, wanted).require_success()
    stopped = {each.machine for each in done.disruptions if each.op == "stop"}
    assert stopped <= named(plan, "restart")
    if name == "kubeProxy":
        assert pods - {each["metadata"]["name"] for each in cluster.store.list("pods")}
        assert "@cluster" in named(plan, "restart")
    if name != "addonTemplates.inline":  # Files are stored only for an enabled addon.
        assert any(each["name"].startswith(name.removesuffix(".inline")) for each in plan.last["settings"])
    assert not cluster.run(APPLY, wanted).require_success().changed
    assert review(cluster, wanted).last["settings"] == []


@dataclasses.dataclass(frozen=True)
class Change:
    before: str
    after: str | Mapping[str, str] = ""
    wanted: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    stored: Mapping[str, Any] = dataclasses.field(default_factory=dict)
    version: str = OLD


CHANGES = {
    "create": Change("", SMALL, {"addons": {"metrics-server": {}}, **PODS}),
    "create-ha": Change("", HA),
    "create-dedicated": Change("", "cp-1 e-1 lb-1 w-1"),
    "join": Change(SMALL, HA + " w-2"),
    "settings": Change(
        SMALL, SMALL, {**PODS, "oidc": settings.VALUES["oidc"], "node": {"labels": {"a": "b"}}}
    ),
    "servers": Change(
        HA, HA, {"apiServer": {"certSANs": ["a.example"]}, "etcd": {"peerCertSANs": ["b.example"]}}
    ),
    "runtime": Change(SMALL, SMALL, {"containerd": {"httpProxy": "http://proxy.example:3128"}}),
    "addon": Change(SMALL, SMALL, {"addons": {"metrics-server": None}}, {"addons": {"metrics-server": {}}}),
    "drain": Change(THREE, THREE, {"kubelet": CPUS}),
    "remove-workers": Change(THREE, "cp-1"),
    "remove-servers": Change(HA, "cp-2 w-1"),
    "remove-etcd": Change("cp-1 e-1 e-2 e-3", "cp-1 e-1 e-2"),
    "demote": Change(
        HA, {"cp-1": "control-plane", "cp-2": "control-plane", "cp-3": "worker", "w-1": "worker"}
    ),
    "ipv6": Change(SMALL, SMALL, {"networking": DUAL_STACK}),
    "wireguard": Change(SMALL, SMALL, {"networking": {"encryption": "wireguard"}}),
    "upgrade": Change(THREE, THREE, {"kubernetesVersion": NEW}),
    "upgrade-minors": Change(SMALL, SMALL, {"kubernetesVersion": "1.37"}, version="v1.35.12"),
    "upgrade-dedicated": Change("cp-1 e-1 lb-1 w-1", "cp-1 e-1 lb-1 w-1", {"kubernetesVersion": NEW}),
}


def begin(change: Change) -> Cluster:
    if change.before:
        centre = created(change.before, change.version, **change.stored).centre
    else:
        centre = with_hostnames(DataCentre(), str(change.after))
    cluster = Cluster(centre, change.after)  # type: ignore[arg-type]
    review(cluster, change.wanted)
    return cluster


@pytest.mark.parametrize(("name", "kills"), [("settings", 1), *(long(name, 5) for name in CHANGES)])
def test_the_same_plan_resumes_after_a_kill(name: str, kills: int) -> None:
    wanted, start = CHANGES[name].wanted, begin(CHANGES[name])
    total = len(start.fork().run(APPLY, wanted).require_success().changes)
    for point in {total * number // (kills + 1) + 1 for number in range(1, kills + 1)}:
        cluster = start.fork()
        assert cluster.run(APPLY, wanted, kill_after=point).code in (KILLED, 0)
        cluster.centre.wait()
        resumed = cluster.run(APPLY, wanted)
        assert resumed.code == 0, (point, resumed.last)
        cluster.centre.run_timers()
        assert cluster.run("plan", wanted).code == 0, point


def _edit_kubelet(cluster: Cluster) -> None:
    cluster["w-1"].write("/var/lib/kubelet/config.yaml", b"kind: KubeletConfiguration\n", 0o644)


def _replace_cluster(cluster: Cluster) -> None:
    cluster.run("down --yes").require_success()
    cluster.run("up", {"kubernetesVersion": OLD}).require_success()


MEANWHILE: Mapping[str, tuple[Callable[[Cluster], object], str]] = {
    "setting": (lambda c: c.run("up", {"dns": {"replicas": 3}}), "dns.replicas: 2 in the plan, 3 now"),
    "same-setting": (lambda c: c.run("up", {"dns": {"upstream": ["192.0.2.9"]}}), "dns.upstream"),
    "addon": (lambda c: c.run("addon enable metrics-server"), "addons.metrics-server"),
    "label": (lambda c: c.run("up", {"node": {"labels": {"a": "b"}}}), "node.labels.a"),
    "joined": (lambda c: c.only(f"{THREE} w-3").run("up"), "hosts.w-3"),
    "removed": (lambda c: c.only(SMALL).run("up --yes"), "hosts.w-2"),
    "upgraded": (lambda c: c.run("upgrade apply 1.37"), "kubernetesVersion"),
    "edited": (_edit_kubelet, "w-1: restart"),
    "silent": (lambda c: c["w-2"].power_off(), "w-2"),
    "removed-cluster": (lambda c: c.run("down --yes"), "would create one"),
    "other-cluster": (_replace_cluster, "the plan is for the cluster"),
}


@pytest.mark.parametrize(
    "name", [name if name in ("setting", "edited") else long(name) for name in MEANWHILE]
)
def test_an_outdated_plan_is_refused(name: str) -> None:
    cluster, wanted, (happen, words) = created(THREE), {"dns": {"upstream": ["192.0.2.53"]}}, MEANWHILE[name]
    review(cluster, wanted)
    happen(cluster)
    for flags in ("--yes", "--dry-run"):
        cluster.run(f"{APPLY} {flags}", wanted).require_refusal("KB_PLAN", words)


def test_other_files_and_flags_are_refused() -> None:
    cluster = created(THREE)
    review(cluster, PODS, "--limit cp-1,w-1")
    for machines, wanted, flags, words in (
        (THREE, {"kubelet": {"maxPods": 61}}, "--limit w-1", "kubelet.maxPods: 60 in the plan, 61 now"),
        (THREE, {}, "--limit w-1", "kubelet.maxPods: 60 in the plan, not set now"),
        (THREE, {**PODS, "dns": None}, "--limit w-1", "dns"),
        (THREE, PODS, "--limit w-1 --profile hardened", "profile"),
        (THREE, PODS, "--limit w-1 --skip-phases preflight", "--skip-phases"),
        (SMALL, PODS, "--limit w-1 --remove w-2", "hosts.w-2"),
        (THREE, PODS, "", "excludes w-2"),
    ):
        cluster.only(machines).run(f"{APPLY} {flags}", wanted).require_refusal("KB_PLAN", words)
    assert cluster.run(f"{APPLY} --limit cp-1", PODS).require_success().changed == {"cp-1", "cluster"}


def test_a_damaged_plan_is_refused() -> None:
    cluster = created("cp-1")
    cluster.run(APPLY).require_refusal("KB_PLAN", "cannot be read")
    review(cluster)
    whole = saved(cluster).read_text()
    changes = ({"kubebootVersion": "0.1"}, {"disruptions": [{}]}, {"stored": {"a": 1}}, {"kind": "Cluster"})
    for text in ("", "[]", whole[:-40], "[" * 9999, *(json.dumps(json.loads(whole) | c) for c in changes)):
        saved(cluster).write_text(text)
        cluster.run(APPLY).require_refusal("KB_PLAN", "reviewed.plan")


def test_no_plan_is_saved_for_a_failure_a_dry_run_or_a_stopped_api() -> None:
    cluster = created(SMALL)
    assert cluster.run(f"{SAVE} --dry-run", PODS).code == 10
    cluster["w-1"].power_off()
    assert cluster.run(SAVE, PODS).code == 1
    cluster["cp-1"].remove("/etc/kubernetes/manifests/kube-apiserver.yaml")
    cluster.centre.wait()
    assert cluster.run(SAVE, PODS).last["reason"] == "KB_PLAN"
    assert not saved(cluster).exists()


def test_nothing_that_a_plan_prints_or_saves_has_a_secret() -> None:
    def with_secrets(word: str) -> dict[str, Any]:
        objects = (
            "{apiVersion: v1, kind: Secret, metadata: {name: a, namespace: default}, "
            f"stringData: {{a: {word}1}}}}\n---\n"
            "{apiVersion: v1, kind: ConfigMap, metadata: {name: a, namespace: default}, "
            f"data: {{a: 'https://{word}6@b.example'}}}}"
        )
        options = {"key": {"title": "key", "secret": True}, "url": {"title": "url"}}
        description = {"title": "own", "options": options}
        return {
            "scheduler": {"extraEnvs": [{"name": "PLAIN", "value": f"{word}2"}]},
            "patches": {"inline": [{"target": "etcd", "patch": f"metadata: {{labels: {{a: {word}3}}}}"}]},
            "addonTemplates": {"inline": {"own": {"description": description, "objects": objects}}},
            "addons": {"own": {"key": f"{word}4", "url": f"https://a.example/?token={word}5"}},
        }

    cluster, shown = created("cp-1"), list[str]()
    for word in ("canaryone", "canarytwo"):
        config = cluster.centre.config("cp-1", **with_secrets(word))
        if shown:
            shown.append(cluster.centre.run(f"{APPLY} --config {config}").text)
            assert "addons.own.key: differs" in shown[-1] and "addonTemplates.own: differs" in shown[-1]
        for output in ("text", "json", "markdown"):
            result = cluster.centre.run(f"{SAVE} -v -o {output} --config {config}")
            assert result.code == 10, result.text[-2000:]
            shown += [result.text, saved(cluster).read_text()]
        assert "scheduler.extraEnvs" in result.out and "addons.own.key" in result.out
        cluster.centre.run(f"{APPLY} --config {config}").require_success()
    assert not [line for text in shown for line in text.splitlines() if "canary" in line]
