"""Every value that a Cluster file can have, by its dotted path. `*` is a key that the user chooses."""

from __future__ import annotations

import functools
from collections.abc import Iterator
from typing import Any

from kubeboot.config.spec import ClusterSpec


@functools.cache
def leaves() -> tuple[str, ...]:
    schema = ClusterSpec.model_json_schema(by_alias=True)

    def walk(shape: Any, path: tuple[str, ...]) -> Iterator[str]:
        shape = schema["$defs"][shape["$ref"].rpartition("/")[2]] if "$ref" in shape else shape
        if "items" in shape or "anyOf" in shape:
            for inner in shape.get("anyOf") or (shape["items"],):
                yield from () if inner.get("type") == "null" else walk(inner, path)
        elif "properties" in shape:
            for name, field in shape["properties"].items():
                yield from walk(field, (*path, name))
        elif path == ("pools",):
            yield from walk(shape["additionalProperties"], (*path, "*"))
        else:
            yield ".".join((*path, "*") if shape.get("type") == "object" else path)

    return tuple(walk(schema, ()))


def document(path: str, value: Any) -> dict[str, Any]:
    """Return a document with only this value, and without the lists around it."""
    name, _, rest = path.partition(".")
    return {name.replace("*", "key"): document(rest, value) if rest else value}
