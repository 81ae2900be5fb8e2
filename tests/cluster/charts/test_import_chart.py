"""The import of a chart that Helm has rendered as an addon."""

from __future__ import annotations

import io
import os
import tarfile
from pathlib import Path

import pytest

from kubeboot.base import errors, yaml_text
from kubeboot.cluster.charts import import_chart
from kubeboot.cluster.charts.helm import Chart
from kubeboot.cluster.charts.import_chart import ImportOptions
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons
from kubeboot.config.spec import AddonTemplate, ClusterSpec
from kubeboot.kube.records.addon_records import LABEL

CHART = "name: shop\nversion: 1.2.3\ndescription: sells things\n"
RENDERED = """\
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: carts.example.org}
spec:
  group: example.org
  names: {kind: Cart, plural: carts}
  scope: Cluster
  versions:
  - name: v1
    schema:
      openAPIV3Schema:
        description: long
        type: object
        properties:
          description: {type: string, description: long, default: {description: kept}}
---
apiVersion: example.org/v1
kind: Cart
metadata: {name: first}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: alerts}
data:
  rule: "{{ $labels.pod }} is {# not #} {% down %}"
  pod.yaml: |
    containers:
    - image: "busybox:1.36"
      name: busybox:latest
---
apiVersion: v1
kind: Secret
metadata: {name: password}
stringData: {password: random}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop-web}
spec:
  selector: {matchLabels: {app: web}}
  template:
    metadata: {labels: {app: web}}
    spec:
      initContainers:
      - {name: first, image: "registry.example.org:5000/shop/web:2"}
      containers:
      - name: web
        image: nginx:1.29.1
        args: [--helper-image=quay.io/shop/helper:v1, "--listen=0.0.0.0:80"]
---
apiVersion: batch/v1
kind: Job
metadata: {name: migrate, annotations: {helm.sh/hook: "post-install, post-upgrade", helm.sh/hook-weight: "1"}}
spec:
  ttlSecondsAfterFinished: 60
  template:
    spec:
      restartPolicy: Never
      containers: [{name: migrate, image: "shop/migrate:2"}]
---
apiVersion: batch/v1
kind: Job
metadata: {name: farewell, annotations: {helm.sh/hook: pre-delete}}
---
apiVersion: v1
kind: Pod
metadata: {name: try, annotations: {helm.sh/hook: test}}
"""


@pytest.fixture
def helm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Install a fake `helm` that prints prepared files and records its arguments."""
    (tmp_path / "show").write_text(CHART)
    (tmp_path / "template").write_text(RENDERED)
    program = tmp_path / "bin/helm"
    program.parent.mkdir()
    program.write_text(f'#!/bin/sh\necho "$@" >>{tmp_path}/calls\nexec cat "{tmp_path}/$1"\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{program.parent}:/usr/bin:/bin")
    return tmp_path


def test_a_chart_becomes_an_addon_with_the_same_objects(helm: Path) -> None:
    done = import_chart.import_chart(ImportOptions("shop-1.2.3.tgz"))
    assert "shop-1.2.3.tgz --namespace=shop --include-crds" in (helm / "calls").read_text()
    assert (done.directory, done.hooks) == (Path("addons/shop"), ("Job farewell (pre-delete)",))
    assert done.jobs == ("Job shop/migrate",)
    assert done.secrets == ("Secret shop/password",)

    description = yaml_text.load((done.directory / "addon.yaml").read_text())
    assert description["images"] == {
        "web": "registry.example.org:5000/shop/web:2",
        "nginx": "docker.io/library/nginx:1.29.1",
        "helper": "quay.io/shop/helper:v1",
        "migrate": "docker.io/shop/migrate:2",
        "busybox": "docker.io/library/busybox:1.36",
    }
    files = AddonTemplate(description=description, objects=(done.directory / "objects.yaml.j2").read_text())
    made = {obj["kind"]: obj for obj in objects.load(addons.parse("shop", files), ClusterSpec(), {})}
    assert made.keys() == {
        "Namespace", "CustomResourceDefinition", "Cart", "ConfigMap", "Secret", "Deployment", "Job",
    }  # fmt: skip
    assert made["Job"]["metadata"].get("annotations") == {}
    assert made["Job"]["spec"].keys() == {"template"}, "it would run again after its end"
    assert "namespace" not in made["Cart"]["metadata"]
    assert made["ConfigMap"]["metadata"]["namespace"] == "shop"
    assert made["ConfigMap"]["data"]["rule"] == "{{ $labels.pod }} is {# not #} {% down %}"
    written = made["ConfigMap"]["data"]["pod.yaml"]
    assert written == 'containers:\n- image: "docker.io/library/busybox:1.36"\n  name: busybox:latest\n'
    pod = made["Deployment"]["spec"]["template"]["spec"]
    assert pod["containers"][0]["image"] == "docker.io/library/nginx:1.29.1"
    assert pod["containers"][0]["args"] == ["--helper-image=quay.io/shop/helper:v1", "--listen=0.0.0.0:80"]
    schema = made["CustomResourceDefinition"]["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
    assert schema == {
        "type": "object",
        "properties": {"description": {"type": "string", "default": {"description": "kept"}}},
    }


def test_an_existing_addon_is_overwritten_only_with_replace(helm: Path) -> None:
    import_chart.import_chart(ImportOptions("shop.tgz"))
    with pytest.raises(errors.UsageProblem, match="addons/shop already exists: nothing was changed"):
        import_chart.import_chart(ImportOptions("shop.tgz"))
    (helm / "template").write_text(RENDERED.replace("nginx:1.29.1", "nginx:1.29.2"))
    done = import_chart.import_chart(ImportOptions("shop.tgz", replace=True))
    assert "nginx:1.29.2" in (done.directory / "addon.yaml").read_text()


def test_a_later_import_keeps_the_passwords_that_the_chart_generates(helm: Path) -> None:
    """The cluster's volumes were initialized with the passwords. Certificates expire, so they are renewed."""

    def draw(name: str, rest: str = "") -> None:
        script = f"""#!/bin/sh
[ $1 = show ] && exec cat {helm}/show
cat <<END
apiVersion: v1
kind: Secret
metadata: {{name: password}}
data: {{password: $(od -An -tx1 -N8 /dev/urandom | tr -d ' \\n' | base64), user: {name}}}
stringData: {{password: "$(od -An -tx1 -N8 /dev/urandom)", tls.crt: "a\\n$(od -An -tx1 -N8 /dev/urandom)"}}
END
"""
        (helm / "bin/helm").write_text(script)

    def imported() -> dict[str, dict[str, str]]:
        done = import_chart.import_chart(ImportOptions("shop.tgz", replace=True))
        [secret] = (obj for obj in objects.load(done.addon, ClusterSpec(), {}) if obj["kind"] == "Secret")
        return {field: secret[field] for field in ("data", "stringData")}

    draw("b25l")
    first = imported()
    draw("dHdv")
    second = imported()
    assert second["data"] == {**first["data"], "user": "dHdv"}
    assert second["stringData"]["password"] == first["stringData"]["password"]
    assert second["stringData"]["tls.crt"] != first["stringData"]["tls.crt"]


@pytest.mark.parametrize(
    "pod",
    [
        "hostNetwork: true",
        "volumes: [{name: disk, hostPath: {path: /}}]",
        "initContainers: [{name: a, image: 'a/b:1', securityContext: {capabilities: {add: [NET_ADMIN]}}}]",
        "initContainers: [{name: a, image: 'a/b:1', ports: [{hostPort: 80}]}]",
    ],
)
def test_pods_that_need_host_access_get_a_privileged_namespace(helm: Path, pod: str) -> None:
    """The label lets the pods run even with the `hardened` profile."""

    def labels() -> object:
        done = import_chart.import_chart(ImportOptions("shop.tgz", replace=True))
        made = objects.load(done.addon, ClusterSpec(), {})
        return next(obj["metadata"]["labels"] for obj in made if obj["kind"] == "Namespace")

    assert labels() == {LABEL: "shop"}
    (helm / "template").write_text(
        RENDERED.replace("      containers:\n", f"      {pod}\n      containers:\n")
    )
    assert labels() == {LABEL: "shop", "pod-security.kubernetes.io/enforce": "privileged"}


def test_the_name_of_a_built_in_addon_is_refused(helm: Path) -> None:
    """An imported addon with the same name would never be used."""
    with pytest.raises(errors.UsageProblem, match="a built-in addon named `metallb`"):
        import_chart.import_chart(ImportOptions("shop.tgz", name="metallb"))


def test_the_error_message_of_helm_is_reported(helm: Path) -> None:
    (helm / "bin/helm").write_text("#!/bin/sh\necho 'Error: shop.tgz is no chart' >&2; exit 1\n")
    with pytest.raises(errors.ConfigInvalid, match=r"^helm show: shop.tgz is no chart"):
        import_chart.import_chart(ImportOptions("shop.tgz"))


@pytest.mark.parametrize(
    ("script", "cause"),
    [
        ("while :; do sleep 9; done", "Helm was stopped because it ran for more than 0.1 seconds"),
        ("yes", "it renders more than 1 MiB"),
        ("yes >&2", "it renders more than 1 MiB"),
    ],
)
def test_an_endless_helm_is_stopped(
    helm: Path, monkeypatch: pytest.MonkeyPatch, script: str, cause: str
) -> None:
    monkeypatch.setattr("kubeboot.cluster.charts.helm.MAX_SECONDS", 0.1 if "sleep" in script else 60)
    monkeypatch.setattr("kubeboot.cluster.charts.helm.MAX_TEMPLATE_BYTES", 1 << 20)
    monkeypatch.setattr("kubeboot.base.programs._INTERVAL", 0.05)
    (helm / "bin/helm").write_text(f"#!/bin/sh\n{script}\n")
    with pytest.raises(errors.ConfigInvalid, match=cause):
        import_chart.import_chart(ImportOptions("shop.tgz"))


def test_a_missing_helm_is_reported(helm: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", "/nowhere")
    with pytest.raises(errors.UsageProblem, match="`helm`, which is not installed on this computer"):
        import_chart.import_chart(ImportOptions("shop.tgz"))


def test_all_values_reach_helm_in_their_order(helm: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Helm runs twice here, and standard input and a pipe can be read only once."""
    program = helm / "bin/helm"
    note = f'for each; do case $each in --values=*) cat "${{each#*=}}" >>{helm}/values;; esac; done\nexec'
    program.write_text(program.read_text().replace("exec", note))
    (helm / "base.yaml").write_text("base ")
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"input ")))
    reading, writing = os.pipe()
    os.write(writing, b"pipe ")
    os.close(writing)
    options = ImportOptions(
        "shop.tgz",
        values=("base.yaml", "-", f"/dev/fd/{reading}"),
        assignments=(("--set", "a=1,b={2,3}"),),
        api_versions=("monitoring.coreos.com/v1",),
        kubernetes_version="1.34.1",
    )
    import_chart.import_chart(options)
    os.close(reading)
    assert (helm / "values").read_text() == "base input pipe " * 2
    for words in (" --set=a=1,b={2,3}", ",monitoring.coreos.com/v1 ", "=v1.34.1 ", ",apps/v1/Deployment,"):
        assert words in (helm / "calls").read_text()


def test_marker_values_are_neither_validated_nor_overridden(helm: Path) -> None:
    chart = Chart("shop.tgz", assignments=(("--set", "log.level=debug,b={2,3}"),))
    chart.render("shop", "shop", {}, ())
    chart.render("shop", "shop", {"log": {"level": "mark"}}, ("log.level",))
    plain, marked = (helm / "calls").read_text().splitlines()
    assert "--skip-schema-validation" not in plain and "log.level=debug" in plain
    assert "--skip-schema-validation" in marked and marked.endswith(".yaml --set=b={2,3}")


def test_the_error_message_omits_the_warnings_and_advice_of_helm(helm: Path) -> None:
    said = "WARNING: old\nError: give a host\n\nUse --debug flag to render out invalid YAML"
    (helm / "bin/helm").write_text(f"#!/bin/sh\necho '{said}' >&2; exit 1\n")
    with pytest.raises(errors.ConfigInvalid, match=r"^helm template: give a host$"):
        Chart("shop.tgz").render("shop", "shop", {}, ())


def test_a_chart_with_dots_in_its_name_needs_an_explicit_addon_name(helm: Path) -> None:
    (helm / "show").write_text("name: crds.example.org")
    with pytest.raises(errors.ConfigInvalid) as caught:
        import_chart.import_chart(ImportOptions("shop.tgz"))
    assert str(caught.value.hint).endswith("--name NAME")


def test_an_oversized_manifest_is_refused_before_it_is_parsed(helm: Path) -> None:
    os.truncate(helm / "template", addons.MAX_TEMPLATE_BYTES + 1)
    with pytest.raises(errors.ConfigInvalid, match="renders more than 32 MiB"):
        import_chart.import_chart(ImportOptions("shop.tgz"))


def test_unavailable_apis_that_a_chart_checks_for_are_reported(helm: Path) -> None:
    asked = ("monitoring.coreos.com/v1", "cert-manager.io/v1", "policy/v1")
    (helm / "a.yaml").write_text(
        "".join(f'{{{{ .Capabilities.APIVersions.Has "{each}" }}}}' for each in asked)
    )
    with tarfile.open("shop.tgz", "w:gz") as archive:
        archive.add("a.yaml", "shop/templates/a.yaml")
    [note] = import_chart.import_chart(ImportOptions("shop.tgz", api_versions=asked[1:2])).notes
    assert "without monitoring.coreos.com/v1: " in note
