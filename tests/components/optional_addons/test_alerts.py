"""The monitoring addon's alerts. The journey `receive_alerts` shows them on a cluster."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path
from typing import Any

import pytest

from kubeboot.base import yaml_text
from kubeboot.components.optional_addons import objects
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec, Etcd, ExternalEtcd, Snapshots
from kubeboot.kube.clients.api import Object
from tests.e2e.support import debian_packages

MANUAL = "docs/alerts.md"
DATA = yaml_text.load(Path(__file__).with_name("alert_cases.yaml").read_text())


def load(**fields: Any) -> tuple[Object, ...]:
    return objects.load(addons.shipped()["victoria-metrics"], ClusterSpec(**fields), {})


def files(**fields: Any) -> dict[str, str]:
    return next(dict(obj["data"]) for obj in load(**fields) if obj["kind"] == "ConfigMap")


def alerts(**fields: Any) -> dict[str, dict[str, Any]]:
    groups = yaml_text.load(files(**fields)["alerts.yml"])["groups"]
    return {rule["alert"]: rule for group in groups for rule in group["rules"] if "alert" in rule}


def promtool_test(case: dict[str, Any]) -> dict[str, Any]:
    series, minutes = DATA["healthy"] | case.get("series", {}), case.get("minutes", 5)
    firing = (alert.partition(" ") for alert in ("Heartbeat", *case["firing"]))
    labels = (f'alertname="{name}"' + (node and f',node="{node}"') for name, _, node in firing)
    query = {
        "expr": 'group by (alertname, node) (ALERTS{alertstate="firing"})',
        "eval_time": f"{minutes}m",
        "exp_samples": [{"labels": f"{{{each}}}", "value": 1} for each in labels],
    }
    inputs = [{"series": name, "values": values} for name, values in series.items()]
    return {
        "rule_files": ["alerts.yml"],
        "evaluation_interval": case.get("interval", "15s" if minutes < 60 else "2m"),
        "tests": [{"interval": "15s", "input_series": inputs, "promql_expr_test": [query]}],
    }


@pytest.mark.slow
@pytest.mark.needs("linux", "apt-get")
def test_exactly_the_expected_alerts_fire(tmp_path: Path) -> None:
    """Each case is a file of its own, so that promtool names the cases that fail."""
    (tmp_path / "alerts.yml").write_text(files()["alerts.yml"])
    for name, case in DATA["cases"].items():
        (tmp_path / name).write_text(json.dumps(promtool_test(case)))
    promtool = debian_packages.unpacked("prometheus") / "usr/bin/promtool"
    command = (promtool, "test", "rules", *DATA["cases"])
    done = subprocess.run(command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert (done.returncode, done.stdout.count("SUCCESS")) == (0, len(DATA["cases"])), done.stdout


def test_every_alert_fires_in_a_case() -> None:
    tested = {alert.split()[0] for case in DATA["cases"].values() for alert in case["firing"]}
    assert tested | {"Heartbeat"} == alerts().keys()


def test_every_alert_points_to_its_row_in_the_manual_and_has_that_severity() -> None:
    documented = {}
    for section in (Path(__file__).parents[3] / MANUAL).read_text().split("\n## "):
        anchor = section.splitlines()[0].lower().replace(" ", "-")
        for names, severity in re.findall(
            r"^\| (`.+?`) \| (critical|warning|none) \|", section, re.MULTILINE
        ):
            documented |= dict.fromkeys(re.findall(r"\w+", names), (severity, f"{MANUAL}#{anchor}"))
    assert documented == {
        name: (rule["labels"]["severity"], rule["annotations"]["manual"]) for name, rule in alerts().items()
    }


@pytest.mark.parametrize(("schedule", "days"), [("0 */12 * * *", 1.5), ("0 3 * * 0", 8)])
def test_the_alert_for_old_snapshots_follows_their_schedule(schedule: str, days: float) -> None:
    rules = alerts(etcd=Etcd(snapshots=Snapshots(schedule=schedule)))
    assert rules["SnapshotOld"]["expr"].endswith(f"> {round(days * 86400)}")


def test_an_alert_names_the_alerts_that_cannot_fire_without_systemd_s_metrics() -> None:
    rules = alerts()
    summary = rules["SystemdUnreadable"]["annotations"]["summary"]
    dependent = {name for name, rule in rules.items() if "node_systemd_" in rule["expr"]}
    assert dependent == {name for name in rules if name in summary} != set()


@pytest.mark.parametrize(
    ("external", "label"),
    [(None, "stacked"), (ExternalEtcd(endpoints=("https://192.0.2.1:2379",)), "external")],
)
def test_a_label_tells_the_rules_where_etcd_runs(external: ExternalEtcd | None, label: str) -> None:
    jobs = yaml_text.load(files(etcd=Etcd(external=external))["scrape.yml"])["scrape_configs"]
    [job] = (each for each in jobs if each["job_name"] == "control-plane")
    assert {"target_label": "etcd", "replacement": label} in job["relabel_configs"]


def test_own_rules_are_passed_unchanged_and_touch_no_other_object() -> None:
    rules = [{"alert": "Hot", "expr": 'heat{a=~"\\\\d"}\n> 1', "annotations": {"summary": "🔥 {{ $value }}"}}]
    without = load()
    [added] = (obj for obj in load(addons={"victoria-metrics": {"rules": rules}}) if obj not in without)
    assert added["metadata"]["name"] == "own-rules"
    [group] = json.loads(added["spec"]["template"]["metadata"]["annotations"]["rules"])["groups"]
    assert group["rules"] == rules
