"""Invalid settings for scheduled etcd snapshots are refused, and each error names its field."""

from __future__ import annotations

import pytest

from kubeboot.config.problems import ConfigProblems
from tests.config.support import load

HEAD = "apiVersion: kubeboot.io/v1alpha1\nkind: Cluster\netcd: {snapshots: "
S3 = "s3: {endpoint: 'https://s3.example.org:9000', bucket: backup"


@pytest.mark.parametrize(
    ("given", "field", "says"),
    [
        ("schedule: 12h", "schedule", "five fields"),
        ("keep: 0", "keep", "at least 1"),
        ("directory: backup", "directory", "not an absolute path"),
        ("directory: '/my backup'", "directory", "characters other than"),
        ("directory: /var/lib/etcd/snapshots", "directory", "which a reset"),
        ("directory: /tmp/x", "directory", "which a reset or a reboot empties"),
        ("command: /usr/bin/copy", "command", "does not use the path"),
        ("command: 'cp \"$1\" /a\n\n b'", "command", "line break"),
        (S3.replace("https", "http") + "}", "s3.endpoint", "contain the cluster's Secrets"),
        (S3.replace("//", "//key:hidden@") + "}", "s3.endpoint", "put it into credentialsFile"),
        (S3.replace("9000", "9000/backup") + "}", "s3.endpoint", "only a host and a port"),
        (S3.replace("backup", "Back_Up") + "}", "s3.bucket", "not a valid bucket name"),
        (S3 + ", region: 'EU 1'}", "s3.region", "not a region"),
        (S3 + ", folder: /prod/}", "s3.folder", "not a valid object key prefix"),
        (S3 + ", caFile: ca.crt}", "s3.caFile", "not an absolute path"),
    ],
)
def test_an_invalid_snapshot_setting_is_refused(given: str, field: str, says: str) -> None:
    with pytest.raises(ConfigProblems) as raised:
        load(f"{HEAD}{{{given}}}}}\n")
    (problem,) = raised.value.problems
    assert ".".join(map(str, problem.path)) == f"etcd.snapshots.{field}"
    assert says in problem.message and "hidden" not in problem.message


@pytest.mark.parametrize(
    "given",
    [
        "enabled: false",
        "schedule: '@daily', keep: 30, maxAgeDays: 90, directory: /backup/etcd",
        "command: 'rclone copy \"$1\" backup:etcd'",
        S3 + ", folder: clusters/prod, region: eu-1, caFile: /etc/ssl/minio.crt}",
    ],
)
def test_valid_snapshot_settings_are_accepted(given: str) -> None:
    load(f"{HEAD}{{{given}}}}}\n")


def test_snapshot_settings_are_refused_with_an_external_etcd() -> None:
    external = "external: {endpoints: ['https://10.0.0.6:2379']}"
    with pytest.raises(ConfigProblems) as raised:
        load(f"{HEAD}{{keep: 7}}, {external}}}\n")
    assert "has no effect with etcd.external" in str(raised.value.problems)
