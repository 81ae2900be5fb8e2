"""Only `kubeboot/migrations/` names an earlier version of kubeboot."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

TOP = Path(__file__).parents[2]
_NUMBER = r"v?(?:0\.1|1\.[0-4])(?:\.\d)?(?!\.?\d)(?! ?(?:s|ms|seconds|to \d)\b)"
EARLIER = re.compile(
    rf"\b(?:kubeboot|versions?|releases?|before|since|until|up\s+to)\s+{_NUMBER}"
    rf"|(?<![\w.]){_NUMBER}\s+(?:or|and)\s+(?:older|earlier)"
    r"|\b(?:earlier|older|previous)\s+(?:kubeboot|(?:version|release)s?\s+of\s+(?:kubeboot|this\s+script))"
    r"|\b(?:of|in|by|from|that|record,)\s+(?:an\s+)?(?:earlier|older)\s+versions?(?:,|\s+(?:has|have|it|wrote)\b)",
    re.IGNORECASE,
)
EXCEPTIONS = {
    "kubeboot/cluster/state/empty_etcd.py": "guards etcd's data before any migration can run",
    "kubeboot/cluster/state/current_data.py": "compares etcd's own files, which cannot be converted",
    "kubeboot/pki/age.py": "the seal is defined by what tells it from an unsealed backup",
    "templates/addons/gateway/objects.yaml.j2": "explains a name that a workload must keep",
    "templates/etcd/snapshot.sh.j2": "runs on the machine without kubeboot, and finds all its snapshots",
    "templates/firewall/firewall.sh.j2": "only the script can remove the rules of its predecessor",
    "templates/first-boot/run.sh.j2": "runs the kubeboot of the machine's image, which may be any version",
}


def test_only_the_migrations_know_earlier_versions() -> None:
    files = (*TOP.glob("kubeboot/**/*.py"), *(path for path in TOP.glob("templates/**/*") if path.is_file()))
    found = {
        str(path.relative_to(TOP)): match[0]
        for path in files
        if "migrations" not in path.relative_to(TOP).parts
        and (match := EARLIER.search(path.read_text(errors="replace")))
    }
    assert not {name: text for name, text in found.items() if name not in EXCEPTIONS}
    assert found.keys() == EXCEPTIONS.keys(), "an exception is no longer needed"


@pytest.mark.parametrize(
    ("text", "is_found"),
    [
        ("Versions before 1.2 recorded no identity.", True),
        ("as kubeboot 1.0 would have written it", True),
        ("a cluster of version\n    1.3 or older", True),
        ("which 1.4 or older wrote", True),
        ("left by version 0.1.0.", True),
        ("imported by an earlier kubeboot", True),
        ("so that earlier versions, which reject them", True),
        ("Kubernetes before 1.34", False),
        ("takes up to 0.1 s", False),
        ("an earlier version of the kubeconfig", False),
    ],
)
def test_what_counts_as_a_name(text: str, is_found: bool) -> None:
    assert bool(EARLIER.search(text)) is is_found
