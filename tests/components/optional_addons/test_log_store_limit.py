"""The script that keeps the log store below its size limit, run by a real sh with a fake store."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest

from kubeboot.components.optional_addons import objects
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec

pytestmark = [pytest.mark.sim, pytest.mark.needs("linux")]

WGET = """#!/bin/sh
for url; do :; done
case $url in
  *detach*) [ ! -e {place}/busy ] && echo "${{url##*=}}" >>{place}/detached ;;
  */list) [ -e {place}/down ] && exit 1; ls {place}/storage/partitions | grep -vxFf {place}/detached || : ;;
esac
"""
SLEEP = """#!/bin/sh
echo >>{place}/rounds
[ "$(wc -l <{place}/rounds)" -lt 5 ] || kill "$PPID"
"""


def run(place: Path, days: dict[str, int], *marks: str) -> tuple[list[str], list[str]]:
    """Run a few rounds of the script, and return the remaining days and the script's output.

    `days` gives the initial size of each day in MiB.
    """
    [store] = [
        obj
        for obj in objects.load(addons.shipped()["victoria-logs"], ClusterSpec(), {})
        if obj["kind"] == "Deployment"
    ]
    [limit] = [each for each in store["spec"]["template"]["spec"]["containers"] if each["name"] == "limit"]
    for name, text in {"wget": WGET, "sleep": SLEEP}.items():
        (place / name).write_text(text.format(place=place))
        (place / name).chmod(0o755)
    for name in ("detached", *marks):
        (place / name).touch()
    for day, size in days.items():
        directory = place / "storage/partitions" / day
        directory.mkdir(parents=True)
        (directory / "part").write_bytes(b"x" * (size << 20))
    *shell, script = limit["command"]
    script = script.replace("/storage", f"{place}/storage").replace(str(10 * 1024 * 1024 * 9 // 10), "9216")
    done = subprocess.run(
        (*shell, script),
        env={"PATH": f"{place}:/usr/bin:/bin"},
        capture_output=True,
        text=True,
        timeout=30,
        check=False,
    )
    return sorted(each.name for each in (place / "storage").glob("*/*")), done.stdout.splitlines()


def test_the_oldest_days_are_deleted_until_the_rest_fits(tmp_path: Path) -> None:
    left, said = run(tmp_path, {"20261220": 4, "20261221": 4, "20261222": 4})
    assert left == ["20261221", "20261222"]
    assert len(said) == 1 and said[0].startswith("the lines of 20261220 are deleted: the store had 12")


def test_today_is_deleted_too_if_it_alone_is_too_large(tmp_path: Path) -> None:
    assert run(tmp_path, {"20261222": 12})[0] == []


def test_nothing_is_deleted_below_the_limit(tmp_path: Path) -> None:
    assert run(tmp_path, {"20261221": 4, "20261222": 4}) == (["20261221", "20261222"], [])


@pytest.mark.parametrize("mark", ["busy", "down"])
def test_a_day_that_the_store_still_uses_stays(tmp_path: Path, mark: str) -> None:
    assert run(tmp_path, {"20261222": 12}, mark) == (["20261222"], [])
