"""Compare chart imports that use the real Helm with `helm template` output as parsed by kubectl."""

from __future__ import annotations

import base64
import json
import os
import random
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import bcrypt
import pytest
from lablib import build, lock

from kubeboot.config import kubernetes_yaml
from kubeboot.kube.records.addon_records import LABEL
from tests.e2e.support import charts
from tests.e2e.support.charts import head, imported, write_chart
from tests.fakes.charts import objects_of, option_values
from tests.fakes.yaml_scalars import plain_scalars

pytestmark = [pytest.mark.cluster, pytest.mark.long]

SEED = int(os.environ.get("KUBEBOOT_SEED", "1"))


@pytest.fixture(autouse=True)
def with_helm(tmp_path: Path) -> Iterator[None]:
    with charts.helm_in(tmp_path):
        yield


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


USES = {
    "plain": "{{ .word }}",
    "flag": "--a={{ .word }}",
    "quote": "{{ .word | quote }}",
    "squote": "{{ .word | squote }}",
    "urlquery": '"db://u:{{ .word | urlquery }}@db"',
    "name": '{{ .word | lower | replace "." "-" | trunc 40 | trimSuffix "-" | quote }}',
    "trim": '{{ .word | trim | trimPrefix "https://" | trimSuffix ".git" | b64enc | quote }}',
    "compared": '{{ if eq .word "special" }}1{{ else }}{{ .word | default "b" | upper | toJson }}{{ end }}',
    "block": "|\n    a = {{ .word }}\n    b = 1",
    "json": '{{ dict "a" .word | toJson | quote }}',
    "yaml": '|{{ dict "a" .word "b" 1 | toYaml | nindent 4 }}',
    "list": "{{ range .word }}\n  - {{ . | squote }}{{ end }}",
    "mapping": "{{ toYaml .word | nindent 4 }}",
}


@pytest.mark.parametrize("use", USES)
def test_every_accepted_value_gives_the_result_of_helm(use: str) -> None:
    def value(text: str) -> object:
        return {"list": [text], "mapping": {text: text}}.get(use, text)

    body = f"spec:\n  text: {USES[use]}\n  last: 1\n{{{{ end }}}}"
    write_chart(f"{head('a')}{{{{ with .Values }}}}\n{body}", json.dumps({"word": value("a")}))
    done = imported(options=("word",))
    cases = ({"word": value(text)} for text in dict.fromkeys(option_values(SEED, 500)))
    accepted = [case for case in cases if not any(done.addon.option_problems(case))]
    assert len(accepted) > 30
    start = head("a").replace(".Release", "$.Release")
    write_chart(f"{{{{ range .Values.cases }}}}\n{start}{body}", kubernetes_yaml.dump({"cases": accepted}))
    wanted = kubernetes_yaml.load_all(subprocess.check_output(("helm", "template", "shop")))
    for case, obj in zip(accepted, wanted, strict=True):
        assert objects_of(done, **case)["Thing/a"]["spec"] == obj["spec"], case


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


@pytest.mark.parametrize("shape", charts.LARGE)
def test_a_chart_of_10_mb_needs_less_than_300_mb_of_memory(shape: tuple[int, int, int]) -> None:
    code, _, megabytes = charts.import_large(*shape)
    assert code == 0 and megabytes < 300


def test_a_chart_that_is_too_large_is_refused() -> None:
    assert charts.import_large(*charts.TOO_LARGE)[0] == 4
