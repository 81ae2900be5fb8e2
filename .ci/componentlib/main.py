"""What the components of a Kubernetes minor accept, made of their source.

.ci/components v1.37.3            write kubeboot/artifacts/components-1.37.json
.ci/components --removed 36 37    print which flags, feature gates and APIs 1.36 has and 1.37 has not

It needs a Go that is recent enough for that version (see GOTOOLCHAIN), and its module cache or proxy.
A new minor is one more file, and one more entry in
kubeboot/config/versions.py.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from componentlib import build, controllers
from kubeboot.config import component_schema, versions

DATA = Path(__file__).parents[2] / "kubeboot" / "artifacts"


def main() -> None:
    """See above."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("version", nargs="?", help="like v1.37.3")
    parser.add_argument("--removed", nargs=2, type=int, metavar=("OLD", "NEW"), help="two minors")
    given = parser.parse_args()
    if given.removed:
        print("\n".join(removed(*map(component_schema.for_minor, given.removed))))
    elif given.version:
        minor = versions.minor_of(given.version).removeprefix("v")
        (DATA / f"components-{minor}.json").write_text(lines(accepted(given.version)))
    else:
        parser.error("give a version, or --removed")


def accepted(version: str) -> dict[str, Any]:
    """Everything that is kept of one version."""
    source = build.source(version)
    found = {"version": version, **build.accepted(version)}
    found["admission_plugins"].sort()
    found["controllers"] = controllers.read(source, build.source(version, "k8s.io/cloud-provider"))
    found["apis"] = _apis(json.loads((source / "api/discovery/aggregated_v2.json").read_text()))
    return found


def _apis(discovery: Mapping[str, Any]) -> dict[str, list[str]]:
    """Resources by group and version, as the API server's discovery has them."""
    return {
        f"{group['metadata']['name']}/{version['version']}": sorted(
            resource["resource"] for resource in version["resources"]
        )
        for group in discovery["items"]
        for version in group["versions"]
    }


def lines(found: Mapping[str, Any]) -> str:
    """JSON with a line for each entry, so that two versions can be compared."""
    parts = []
    for name, value in sorted(found.items()):
        if isinstance(value, dict):
            inner = ",\n".join(f"  {json.dumps(key)}: {_compact(value[key])}" for key in sorted(value))
            parts.append(f'"{name}": {{\n{inner}\n}}')
        else:
            parts.append(f'"{name}": {_compact(value)}')
    return "{\n" + ",\n".join(parts) + "\n}\n"


def _compact(value: object) -> str:
    return json.dumps(value, sort_keys=True)


def removed(old: component_schema.Schema, new: component_schema.Schema) -> Iterator[str]:
    """What a cluster may use in the old version and must not in the new one."""
    for component, flags in sorted(old.flags.items()):
        for flag in sorted(set(flags) - set(new.flags[component])):
            yield f"flag {component} --{flag}"
    for gate in sorted(set(old.gates) - set(new.gates)):
        yield f"feature gate {gate}"
    for version, resources in sorted(old.apis.items()):
        for resource in sorted(set(resources) - set(new.apis.get(version, ()))):
            yield f"API {version} {resource}"


if __name__ == "__main__":
    main()
