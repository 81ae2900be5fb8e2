"""A key that a chart lacks is reported, and no key that it reads is."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
import yaml

from kubeboot.cluster.charts import chart_values, unknown_values
from tests.fakes import charts, registry


def chart(root: Path, template: str, values: str = "a: {known: 1}", about: str = "") -> str:
    (root / "templates").mkdir(parents=True)
    (root / "Chart.yaml").write_text(f"name: {root.name}\n{about}")
    (root / "values.yaml").write_text(values)
    (root / "templates/all.yaml").write_text(template)
    return str(root)


def reported(path: str, values: str) -> list[str]:
    return [text.split("`")[1] for text in unknown_values.describe(path, yaml.safe_load(values))]


@pytest.mark.parametrize(
    "template",
    [
        "{{ .Values.a.extra }}",
        "{{ $.Values.a.extra | quote }}",
        "{{ (.Values.a).extra }}",
        '{{ if hasKey .Values.a "extra" }}{{ end }}',
        '{{ index .Values "a" "extra" }}',
        '{{ dig "a" "extra" "" .Values.AsMap }}',
        "{{ with .Values.a }}{{ if .known }}{{ else }}{{ end }}{{ .extra }}{{ end }}",
        "{{ with .Values.b }}{{ else with .Values.a }}{{ .extra }}{{ end }}",
        "{{- $own := coalesce .Values.a .Values.b -}}{{ $own.extra }}",
        "{{ range $each := tuple .Values.a .Values.b }}{{ $each.extra }}{{ end }}",
        '{{ define "x" }}{{ .extra }}{{ end }}{{ include "x" .Values.a | quote }}',
        "{{ .context.Values.a.extra }}",
        "{{ .Values.a.extra }}{{/* toYaml .Values.a */}}",
    ],
)
def test_a_key_that_only_a_template_has_is_known(tmp_path: Path, template: str) -> None:
    assert reported(chart(tmp_path, template), "a: {known: 2, extra: 1, other: 1}") == ["a.other"]


@pytest.mark.parametrize(
    "template",
    [
        "{{ toYaml .Values.a }}",
        "{{ .Values | toJson }}",
        "{{ with .Values.a }}{{ toYaml . }}{{ end }}",
        "{{ range $key, $value := .Values.a }}{{ $key }}{{ end }}",
        "{{ $all := merge .Values.a .Values.b }}",
        "{{ if index .Values.a $name }}{{ end }}",
        '{{ include "x" (dict "value" .Values.a "context" $) }}',
        '{{ define "x" }}{{ toYaml $ }}{{ end }}{{ template "x" .Values.a }}',
    ],
)
def test_a_mapping_that_is_used_whole_has_any_keys(tmp_path: Path, template: str) -> None:
    assert reported(chart(tmp_path, template), "a: {other: {inner: 1}}") == []


def test_lists_empty_defaults_and_removals_are_not_reported(tmp_path: Path) -> None:
    path = chart(tmp_path, "{{ .Values.map.one }}", "{map: {}, list: [{a: 1}], none: ~, text: x}")
    given = "{map: {b: 1}, list: [{b: 1}], none: {b: 1}, gone: ~, global: {b: 1}, own: 1"
    assert reported(path, given + ", text: '{{ .Values.own }}'}") == []


@pytest.mark.parametrize(
    ("given", "advice"),
    [
        ({"enableIpv4": "secret"}, "`enableIPv4`"),
        ({"hubble": {"enable": "secret"}}, "`enabled`"),
        ({"relay": {"enabled": "secret"}}, "`hubble.relay`"),
        ({"hubble": {"enableIPv4": "secret"}}, "`enable"),
        ({"hubble.relay.enabled": "secret"}, "`hubble: {relay: {enabled: …}}`"),
    ],
)
def test_the_nearest_key_is_named_and_no_value(tmp_path: Path, given: dict[str, Any], advice: str) -> None:
    path = chart(tmp_path, "", "{enableIPv4: true, hubble: {enabled: true, relay: {enabled: false}}}")
    (text,) = unknown_values.describe(path, given)
    assert advice in text.partition(";")[2] and "secret" not in text


def test_subcharts_have_their_own_keys(tmp_path: Path) -> None:
    needs = "dependencies: [{name: db, alias: store, condition: store.enabled}, {name: absent}]"
    path = chart(tmp_path, "{{ .Values.store.port }}", "store: {user: me}", needs)
    files = {"Chart.yaml": b"name: db", "values.yaml": b"size: 1", "templates/a": b"{{ .Values.extra }}"}
    (tmp_path / "charts").mkdir()
    (tmp_path / "charts/db-1.tgz").write_bytes(registry.layer({f"db/{k}": v for k, v in files.items()}))
    given = "{store: {enabled: true, size: 2, extra: 1, user: you, port: 1, sizes: 2}, absent: {a: 1}}"
    assert reported(path, given) == ["store.sizes"]


def test_an_import_reports_the_keys_of_files_and_flags(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    charts.use_chart(monkeypatch, lambda _: [charts.a_deployment()])
    files = {"shop/Chart.yaml": b"name: shop", "shop/values.yaml": b"{a: {known: 1}, list: [], map: {}}"}
    Path("shop.tgz").write_bytes(registry.layer(files))
    Path("values.yaml").write_text("a: {know: 1}")
    flags = (("--set", r"a.known=1,b.c=2,list[0].d=3,map.x\.y=4"), ("--set-json", 'e={"f": 1, "g": 2}'))
    notes = charts.import_shop(values=("values.yaml",), assignments=flags).notes
    assert [text.split("`")[1] for text in notes if "no effect" in text] == ["a.know", "b", "e"]


def test_a_chart_that_only_helm_can_read_is_not_judged() -> None:
    assert (
        unknown_values.describe("oci://example.org/shop", chart_values.given_keys((), [("--set", "a=1")]))
        == ()
    )
