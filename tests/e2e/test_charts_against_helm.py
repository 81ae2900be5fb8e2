"""Compare chart imports that use the real Helm with `helm template` output as parsed by kubectl.

These tests need no lab machine.
"""

from __future__ import annotations

import base64
import json
import os
import random
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import bcrypt
import pytest
from lablib import build, lock

from kubeboot.actions.charts.import_chart import Imported, ImportOptions, import_chart
from kubeboot.kube.records.addon_records import LABEL
from tests.config.test_kubernetes_yaml import plain_scalars
from tests.e2e.support import component_programs
from tests.fakes.charts import objects_of

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SEED = int(os.environ.get("KUBEBOOT_SEED", "1"))


@pytest.fixture(autouse=True)
def with_helm(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    if not shutil.which("helm"):
        built = component_programs.build("helm", helm="helm.sh/helm/v4/cmd/helm")
        monkeypatch.setenv("PATH", str(built), prepend=os.pathsep)


def write_chart(template: str, values: str = "", name: str = "shop") -> None:
    Path(name, "templates").mkdir(parents=True, exist_ok=True)
    Path(name, "Chart.yaml").write_text(f"apiVersion: v2\nname: {name}\nversion: 1.0.0\n")
    Path(name, "values.yaml").write_text(values)
    Path(name, "templates/all.yaml").write_text(template)


def imported(name: str = "shop", **options: Any) -> Imported:
    return import_chart(ImportOptions(name, replace=True, **options))


def assert_as_with_helm(found: dict[str, Any], *flags: str) -> None:
    manifest = subprocess.check_output(("helm", "template", "shop", "shop", "--namespace=shop", *flags))
    kubectl = build.executables(lock.load(), "kubectl")["kubectl"]
    command = (kubectl, "label", "--local", "-f", "-", f"{LABEL}=shop", "-o", 'jsonpath={@}{"\\n"}')
    lines = subprocess.check_output(command, input=manifest).splitlines()
    assert len(lines) == len(found) - 1
    for wanted in map(json.loads, lines):
        assert typed(found[f"{wanted['kind']}/{wanted['metadata']['name']}"]) == typed(wanted)


def typed(value: Any) -> Any:
    """Make True, 1 and 1.0 compare as different. Go prints large floating-point numbers like integers."""
    if isinstance(value, dict):
        return {key: typed(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return list(map(typed, value))
    return repr(float(value) if isinstance(value, int) and abs(value) >= 1 << 63 else value)


def head(name: object, kind: str = "Thing") -> str:
    version = "example.org/v1" if kind == "Thing" else "v1"
    meta = f'{{name: "{name}", namespace: {{{{ .Release.Namespace }}}} }}'
    return f"---\napiVersion: {version}\nkind: {kind}\nmetadata: {meta}\n"


def test_generated_scalars() -> None:
    texts = plain_scalars(SEED, 30_000)
    keys = [text for text in texts if text not in ("~", "null", "<<") and "92233" not in text]
    values = "".join(f"  'v{text}':\n  - {text}\n  - '{text}'\n" for text in texts)
    write_chart(
        f"{head('a')}spec:\n{values}{head('b')}spec:\n"
        + "".join(f"  'k{key}':\n    {key}: 1\n" for key in keys)
    )
    assert_as_with_helm(objects_of(imported()))


def test_generated_objects() -> None:
    draw, texts = random.Random(SEED), plain_scalars(SEED, 500)  # noqa: S311
    pieces = (
        '{{ "{{" }}',
        "}}",
        " {% a %}",
        " {#",
        " ",
        "'",
        "#",
        ": ",
        "ä",
        "😀",
        "\\",
        "endraw",
        "---",
        "\t",
    )

    def value(indent: str) -> str:
        text, inner = "a" + "".join(draw.choices(pieces, k=draw.choice((3, 300)))), f"{indent}  "
        match draw.randrange(6 if len(indent) < 8 else 4):
            case 0:
                return f" {draw.choice(texts)}\n"
            case 1:
                return f" {draw.choice(('|', '|-', '|+', '>', '>-'))}\n{inner}{text}\n{inner} b\n\n"
            case 2:
                return " '" + text.replace("'", "''") + "'\n"
            case 3:
                special = ("*base", "{}", "[]", "!!str 1", "!!binary YQ==", "{a: 2, <<: *base}")
                return f" {draw.choice(special)}\n"
            case 4:
                return "\n" + "".join(f"{inner}-{value(inner)}" for _ in range(3))
        return "\n" + "".join(f"{inner}{key}:{value(inner)}" for key in draw.choices("abcy1", k=4))

    write_chart("".join(f"{head(n)}base: &base {{a: 1, b: 1}}\nspec:{value('')}" for n in range(400)))
    assert_as_with_helm(objects_of(imported()))


def test_values_capabilities_and_options() -> None:
    template = """spec:
  other: {{ toJson .Values.other }}
  level: {{ .Values.level | upper }}
  password: {{ .Values.password | default "" | b64enc | quote }}
  minor: {{ .Capabilities.KubeVersion.Minor }}
  monitored: {{ .Capabilities.APIVersions.Has "monitoring.coreos.com/v1" }}
  replicas: {{ .Values.replicas }}
  several: {{ gt (int .Values.replicas) 1 }}
"""
    write_chart(head("a") + template, "{level: info, password: null, replicas: 1, other: {a: 1, b: 1, c: 1}}")
    Path("shop/values.schema.json").write_text('{"properties": {"level": {"enum": ["info", "debug"]}}}')
    Path("base.yaml").write_text("\ufeffother:\r\n  a: 2\r\n  b: 2\r\n")
    Path("site.yaml").write_text("other: {b: 3, c: null}")
    done = imported(
        values=("base.yaml", "site.yaml"),
        assignments=(("--set", "level=debug,other.d={1,2}"),),
        api_versions=("monitoring.coreos.com/v1",),
        kubernetes_version="1.34",
        options=("level", "password", "replicas"),
    )
    flags = (
        "-fbase.yaml,site.yaml",
        "-amonitoring.coreos.com/v1",
        "--kube-version=1.34.0",
        "--set=other.d={1,2}",
    )
    assert_as_with_helm(objects_of(done), *flags, "--set=level=debug")
    assert_as_with_helm(
        objects_of(done, level="info", password="a", replicas=3), *flags, "--set=password=a,replicas=3"
    )


def test_values_generated_by_helm_functions_are_kept_across_imports() -> None:
    template = """{{ $password := randAlphaNum 16 }}
data:
  password: {{ $password | b64enc }}
  bytes: {{ randBytes 32 }}
  ascii: {{ randAscii 20 | b64enc }}
stringData:
  auth: {{ htpasswd "me" $password }}
  json: {{ dict "auth" (printf "me:%s" $password | b64enc) "id" uuidv4 | toJson | quote }}
  key: {{ genPrivateKey "ecdsa" | quote }}
  config: |
    cookie = "{{ randBytes 32 }}"
    password = {{ $password }}
"""
    write_chart(head("a", "Secret") + template)
    secret = objects_of(imported())["Secret/a"]
    for _ in range(10):
        done = imported()
        assert (objects_of(done)["Secret/a"], done.notes) == (secret, ())
    assert bcrypt.checkpw(
        base64.b64decode(secret["data"]["password"]), secret["stringData"]["auth"][3:].encode()
    )


@pytest.mark.parametrize(
    ("count", "keys", "length", "code"),
    [(6000, 60, 20, 0), (20, 25_000, 10, 0), (12, 1, 900_000, 0), (40, 1, 900_000, 4)],
)
def test_processor_time_and_memory_for_10_mb_and_more(count: int, keys: int, length: int, code: int) -> None:
    data = f'{{{{ range until {keys} }}}}\n  k{{{{ . }}}}: {{{{ repeat {length} "a" }}}}{{{{ end }}}}\n'
    start = head("c{{ . }}", "ConfigMap").replace(".Release", "$.Release")
    write_chart(f"{{{{ range until {count} }}}}\n{start}data:{data}{{{{ end }}}}")
    with subprocess.Popen((sys.executable, "-m", "kubeboot", "addon", "import", "shop")) as process:
        _, status, usage = os.wait4(process.pid, 0)
    seconds, megabytes = usage.ru_utime + usage.ru_stime, usage.ru_maxrss * 1024 / 1e6
    print(f"{count} objects of {keys} keys, with Helm: {seconds:.1f} s of processor time, {megabytes:.0f} MB")
    assert os.waitstatus_to_exitcode(status) == code
    assert seconds < 15
    assert code or megabytes < 300
