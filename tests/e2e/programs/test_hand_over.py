"""The commands of docs/writing-addons.md hand addons over on a real API server, to kubectl and Helm."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeboot.artifacts import tools
from kubeboot.base import yaml_text
from kubeboot.cluster.cilium import rendering
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons, built_in_kinds
from kubeboot.config.spec import ClusterSpec, Networking
from kubeboot.kube.clients.client import Client
from kubeboot.kube.objects import configmaps
from kubeboot.kube.records import addon_records
from tests.e2e.support import bare, charts, component_programs
from tests.e2e.support.harness import TOP

pytestmark = [pytest.mark.cluster, pytest.mark.long]

PAGE = (TOP / "docs/writing-addons.md").read_text()
NAME, FILE = "metrics-server", Path("metrics-server.yaml")
DEPLOYMENT = ("apps/v1", "Deployment", NAME, "kube-system")
REPOSITORY = f"{NAME} --repo https://kubernetes-sigs.github.io/{NAME}"


def commands(heading: str) -> list[str]:
    """Return the lines of the first block of commands below this heading."""
    return PAGE.partition(f"## {heading}\n")[2].split("```\n")[1].splitlines()


@dataclasses.dataclass(frozen=True)
class Site:
    """A cluster without Nodes, so that no command may wait for an addon's health."""

    api: Client

    def run(self, *lines: str, code: int = 0) -> str:
        """Run lines in a shell, and return what the last one has written to stderr."""
        for line in lines:
            line = line.replace("--config cluster.yaml", "--kubeconfig kubeconfig")
            line = re.sub(r"^kubeboot addon enable \S+", r"\g<0> --no-wait", line)
            line = re.sub("^kubeboot", f"{shlex.quote(sys.executable)} -m kubeboot", line)
            env = {**os.environ, "HOME": str(Path.cwd())}
            done = subprocess.run(("sh", "-c", line), capture_output=True, text=True, check=False, env=env)
            assert done.returncode == code, f"{line}\n{done.stdout}{done.stderr}"
        return done.stderr

    def enable(self, options: str, name: str = NAME) -> str:
        settings = "".join(f" --set {each}" for each in options.split())
        return self.run(f"kubeboot addon enable {name} --config cluster.yaml{settings}")

    def print(self, name: str = NAME) -> str:
        return self.run(f"kubeboot addon show {name} --config cluster.yaml --print-objects > {name}.yaml")

    def store(self, spec: ClusterSpec) -> None:
        settings = yaml_text.dump(spec.model_dump(mode="json", by_alias=True))
        self.api.apply({
            "apiVersion": "v1", "kind": "ConfigMap", "data": {configmaps.KUBEBOOT_KEY: settings},
            "metadata": {"name": configmaps.KUBEBOOT, "namespace": "kube-system"},
        })  # fmt: skip

    def install(self, addon: addons.Addon, spec: ClusterSpec) -> list[Any]:
        """Apply the objects directly, and without custom ones, because no pod serves their webhooks."""
        wanted = [
            obj
            for obj in objects.load(addon, spec, {})
            if obj["kind"] == "CustomResourceDefinition" or not built_in_kinds.is_custom(obj["apiVersion"])
        ]
        for obj in sorted(wanted, key=lambda obj: obj["kind"] != "Namespace"):
            self.api.apply(obj)
        addon_records.write(self.api, addon_records.record_of(addon, spec.addons[addon.name], wanted))
        return wanted

    def content(self, name: str = NAME) -> list[Any]:
        """Return all that a user has stored in the addon's objects, with their identities and generations."""
        record = addon_records.read(self.api, name)
        assert record is not None
        found: list[Any] = [self.api.get(*key) for key in record.objects]
        for obj in found:
            del obj["metadata"]["managedFields"], obj["metadata"]["resourceVersion"]
            obj.pop("status", None)
        return found

    @property
    def pod(self) -> Any:
        return (self.api.get(*DEPLOYMENT) or {})["spec"]["template"]["spec"]

    @property
    def managers(self) -> set[str]:
        return {each["manager"] for each in (self.api.get(*DEPLOYMENT) or {})["metadata"]["managedFields"]}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    home = tmp_path_factory.mktemp("hand-over")
    with (
        charts.helm_in(home),
        pytest.MonkeyPatch.context() as patch,
        bare.running() as server,
        contextlib.closing(server.client()) as api,
    ):
        chart = component_programs.module_files(NAME, f"sigs.k8s.io/{NAME}") / "charts" / NAME
        Path("upstream").symlink_to(chart)
        admin = server.endpoint("root", "system:masters")
        user = {
            "client-certificate-data": yaml_text.to_base64(admin.certificate),
            "client-key-data": yaml_text.to_base64(admin.key),
        }
        place = {"server": server.server, "certificate-authority-data": yaml_text.to_base64(admin.authority)}
        kubeconfig = {
            "apiVersion": "v1", "kind": "Config", "current-context": "a",
            "clusters": [{"name": "a", "cluster": place}], "users": [{"name": "a", "user": user}],
            "contexts": [{"name": "a", "context": {"cluster": "a", "user": "a"}}],
        }  # fmt: skip
        Path("kubeconfig").write_text(json.dumps(kubeconfig))
        Path("kubeconfig").chmod(0o600)
        patch.setenv("KUBECONFIG", str(home / "kubeconfig"))
        patch.setenv("PATH", str(bare.binary("kubectl").parent), prepend=os.pathsep)
        Site(api).store(ClusterSpec())
        yield Site(api)


@pytest.fixture
def site(cluster: Site) -> Iterator[Site]:
    """Yield the cluster with a new metrics-server."""
    cluster.enable("replicas=2")
    record = addon_records.read(cluster.api, NAME)
    assert record is not None
    yield cluster
    for key in record.objects:
        cluster.api.delete(*key)
    addon_records.delete(cluster.api, NAME)


def commit(change: Callable[[Any], object]) -> None:
    """Change the pod's settings in the printed file."""
    documents = list(yaml.safe_load_all(FILE.read_text()))
    change(next(each for each in documents if each["kind"] == "Deployment")["spec"]["template"]["spec"])
    FILE.write_text(yaml.safe_dump_all(documents))


def apply_as(manager: str, file: object = FILE) -> str:
    return f"kubectl apply --server-side --field-manager={manager} -f {file}"


def test_a_later_commit_removes_a_field(site: Site) -> None:
    before, lines = site.content(), commands("Hand an addon over")
    site.run(*lines)
    assert site.content() == before and site.managers == {"kubectl"}
    assert "priorityClassName" in site.pod and "livenessProbe" in site.pod["containers"][0]

    commit(lambda pod: (pod.pop("priorityClassName"), pod["containers"][0].pop("livenessProbe")))
    commit(lambda pod: pod.update(hostname="from-git"))
    site.run(lines[-1])
    site.enable("")
    assert "priorityClassName" not in site.pod and "livenessProbe" not in site.pod["containers"][0]

    site.run(commands("Take it back or forget it")[0])
    assert "priorityClassName" in site.pod and "hostname" not in site.pod and site.managers == {"kubeboot"}


def test_without_a_name_any_tool_can_remove_what_it_has_applied(site: Site) -> None:
    site.print()
    printed = FILE.read_text()
    site.enable("managed=false")
    site.print()
    assert FILE.read_text() == printed
    commit(lambda pod: pod.pop("nodeSelector"))
    site.run(apply_as("kustomize-controller"))
    commit(lambda pod: pod.pop("priorityClassName"))
    site.run(apply_as("kustomize-controller"))
    assert "priorityClassName" not in site.pod and "nodeSelector" in site.pod

    site.enable("fieldManager=kustomize-controller")
    site.run(apply_as("kustomize-controller"))
    assert "nodeSelector" not in site.pod and site.managers == {"kustomize-controller"}


def test_the_manager_changes_to_helm(site: Site) -> None:
    site.run(*commands("Hand an addon over"))
    site.run(f"kubectl -n kube-system annotate deployment {NAME} team=web")
    site.enable("fieldManager=helm")
    commit(lambda pod: pod.pop("priorityClassName"))
    charts.write_chart(FILE.read_text())
    site.run("helm upgrade --install shop shop --namespace kube-system --take-ownership")
    assert "priorityClassName" not in site.pod and site.managers == {"helm", "kubectl-annotate"}


def test_upstreams_chart_replaces_it(site: Site) -> None:
    site.run(*commands("Hand an addon over"), commands("Take it back or forget it")[0])
    site.run(*(line.replace(REPOSITORY, "./upstream") for line in commands("Change to upstream's chart")))
    deployment, service = (
        site.api.get(version, kind, NAME, "kube-system") or {}
        for version, kind in (("apps/v1", "Deployment"), ("v1", "Service"))
    )
    assert service["spec"]["selector"].items() <= deployment["spec"]["template"]["metadata"]["labels"].items()
    assert not site.api.list("rbac.authorization.k8s.io/v1", "ClusterRole", labels=addon_records.LABEL)
    site.run(f"helm uninstall {NAME} --namespace kube-system")


@pytest.mark.parametrize("name", sorted(addons.shipped().keys() - {NAME}))
def test_the_printed_objects_are_complete_and_change_nothing(cluster: Site, name: str) -> None:
    options = {"addresses": ["192.0.2.0/28"]} if name == "metallb" else {}
    if name.startswith("victoria"):
        addon_records.write(cluster.api, addon_records.Record("local-path", {}, ()))
    require_unchanged(
        cluster, name, cluster.install(addons.shipped()[name], ClusterSpec(addons={name: options}))
    )


def test_cilium_passes_from_helm_to_flux(cluster: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """This runs last, because it changes the cluster's settings."""
    chart = (
        component_programs.module_files("cilium", "github.com/cilium/cilium") / "install/kubernetes/cilium"
    )
    monkeypatch.setattr(tools, "open_chart", lambda *_, **__: contextlib.nullcontext(chart))
    spec = ClusterSpec(networking=Networking(pod_network="cilium", kube_proxy=False))
    values = {"encryption": {"enabled": True, "type": "wireguard"}, "hubble": {"enabled": True}}
    spec = spec.model_copy(update={"addons": {"cilium": {"values": values}}})
    spec = rendering.with_rendering(spec, lambda _: None, dry_run=True)
    cluster.store(ClusterSpec(networking=spec.networking))
    wanted = cluster.install(addons.find(spec, "cilium"), spec)
    cluster.enable("managed=false", "cilium")
    require_unchanged(cluster, "cilium", wanted)
    cluster.enable("fieldManager=helm-controller", "cilium")
    cluster.run("kubeboot addon show cilium --config cluster.yaml --print-values > values.yaml")
    template = f"helm template cilium {chart} --namespace kube-system --values values.yaml"
    cluster.run(f"{template} --set encryption.enabled=false | {apply_as('helm-controller', '-')}")
    config = cluster.api.get("v1", "ConfigMap", "cilium-config", "kube-system") or {}
    assert "enable-wireguard" in str(wanted) and "enable-wireguard" not in config["data"]


def require_unchanged(cluster: Site, name: str, wanted: list[Any]) -> None:
    before = cluster.content(name)
    cluster.enable("managed=false fieldManager=argocd-controller", name)
    left_out = cluster.print(name)
    cluster.run(apply_as("argocd-controller", f"{name}.yaml"))
    assert cluster.content(name) == before
    printed = yaml.safe_load_all(Path(f"{name}.yaml").read_text())
    by_key = {addon_records.ObjectKey.of(obj): obj for obj in printed}
    for obj in wanted:
        key = addon_records.ObjectKey.of(obj)
        assert str(key) in left_out if key.kind == "Secret" else contains(by_key.pop(key), obj), key
    assert not by_key


def contains(found: Any, wanted: Any) -> bool:
    """The server adds defaults inside of atomic values, drops empty ones, and makes quantities strings."""
    if not wanted and not found:
        return True
    if isinstance(wanted, dict):
        return isinstance(found, dict) and all(contains(found.get(key), wanted[key]) for key in wanted)
    if isinstance(wanted, list):
        return isinstance(found, list) and len(found) == len(wanted) and all(map(contains, found, wanted))
    return str(found) == str(wanted)
