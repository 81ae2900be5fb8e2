"""Keeps a Cluster file with `clusterID`, and the kubeconfigs beside it, in step with their cluster."""

from __future__ import annotations

import codecs
import contextlib
import dataclasses
import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kubeboot import errors, render, user_files
from kubeboot.actions.machine import user_kubeconfig
from kubeboot.actions.machine.cluster_access import MAX_KUBECONFIG
from kubeboot.actions.machine.user_kubeconfig import Link
from kubeboot.config import yaml_document

CLUSTER_FILE = "cluster.yaml"
HEADER = "# To apply changes, run `kubeboot up --config "
_EARLIER_HEADER = "# Apply changes with `kubeboot up --config "
"""How the files began that an earlier version saved without an ID."""
_FIELDS = ("clusterID", "clusterState")
_FIELD_LINES = re.compile(rf"(?m)^(?:{'|'.join(_FIELDS)})\s*:.*\n?")
_KIND_LINE = re.compile(r"""(?m)^kind\s*:\s*["']?Cluster\b.*?(\r?\n)""")
_ENCODINGS = {codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}


@dataclasses.dataclass(frozen=True)
class SavedKubeconfig:
    """A cluster's entry in a kubeconfig that `up` has saved."""

    path: Path
    name: str
    link: Link
    document: Mapping[str, Any] = dataclasses.field(repr=False)


def find_kubeconfigs(cluster_file: Path) -> Iterator[SavedKubeconfig]:
    """Yield the entries of all saved kubeconfigs in the file's directory, the newest file last."""
    paths = cluster_file.absolute().parent.glob("kubeconfig*")
    for path in sorted(paths, key=lambda path: (len(path.name), path.name)):
        with contextlib.suppress(OSError, ValueError, TypeError, KeyError):
            if re.fullmatch(r"kubeconfig(-\d+)?", path.name) and path.is_file():
                document = render.load_untrusted(user_files.read(path, MAX_KUBECONFIG))
                for row in document["clusters"]:
                    if (link := user_kubeconfig.read_link(row["cluster"])).id:
                        yield SavedKubeconfig(path, row["name"], link, document)


def read_earlier_id(cluster_file: Path) -> str:
    """Return the ID of a file that an earlier version saved, which recorded it only in the kubeconfig."""
    with contextlib.suppress(OSError, ValueError):
        if cluster_file.is_file() and _EARLIER_HEADER in _read(cluster_file)[0].partition("\n")[0]:
            links = [each.link for each in find_kubeconfigs(cluster_file)]
            return next((link.id for link in reversed(links) if is_linked(link, cluster_file)), "")
    return ""


def is_linked(link: Link, cluster_file: Path) -> bool:
    """Return whether a kubeconfig beside the file was saved for it. Their directory may have moved."""
    return Path(link.config).name == cluster_file.name


def record(cluster_file: Path, cluster_id: str, state: str | None) -> None:
    """Set `clusterID` and `clusterState`. Comments, line endings and the encoding are kept."""
    fields = {name: value for name, value in zip(_FIELDS, (cluster_id, state), strict=True) if value}
    lines = [f"{name}: {value}" for name, value in fields.items()]
    try:
        text, encoding = _read(cluster_file)
        edited, count = _KIND_LINE.subn(
            lambda kind: kind[0] + "".join(line + kind[1] for line in lines), _FIELD_LINES.sub("", text), 1
        )
        if not count:
            kept = {name: value for name, value in render.load_untrusted(text).items() if name not in _FIELDS}
            edited = json.dumps(kept | fields, indent=2) + "\n"
        if edited != text:
            _replace(cluster_file, edited.replace(_EARLIER_HEADER, HEADER, 1).encode(encoding))
    except (OSError, ValueError, TypeError) as error:
        removal = "" if state else ", and remove clusterState"
        raise _not_updated(cluster_file, error, f"set `{'` and `'.join(lines)}` in it{removal}") from None


def retire_kubeconfigs(cluster_file: Path, cluster_id: str) -> None:
    """Mark the cluster's entries as replaceable. Deleting one could make another context the current one."""
    for each in find_kubeconfigs(cluster_file):
        is_of_a_copy = not is_linked(each.link, cluster_file) and _mentions(each.link, cluster_file.parent)
        if each.link.id == cluster_id and not is_of_a_copy:
            link = Link(cluster_id, str(cluster_file.absolute()), retired=True)
            row = next(row for row in each.document["clusters"] if row["name"] == each.name)
            row["cluster"] = user_kubeconfig.with_link(row["cluster"], link)
            write_kubeconfig(each.path, each.document)


def write_kubeconfig(path: Path, document: Mapping[str, Any]) -> None:
    """Replace a saved kubeconfig."""
    try:
        _replace(path, render.dump(document).encode())
    except OSError as error:
        raise _not_updated(path, error, "`kubeboot kubeconfig --config FILE` prints a current one") from None


def _mentions(link: Link, directory: Path) -> bool:
    with contextlib.suppress(OSError, ValueError):
        return link.id in _read(directory / Path(link.config).name)[0]
    return False


def _read(path: Path) -> tuple[str, str]:
    """Return the text, which includes its byte order mark, and its encoding."""
    data = user_files.read(path, yaml_document.MAX_BYTES)
    encoding = _ENCODINGS.get(data[:2], "utf-8")
    return data.decode(encoding), encoding


def _replace(path: Path, data: bytes) -> None:
    with user_files.replacing(path, path.stat().st_mode & 0o777) as file:
        file.write(data)


def _not_updated(path: Path, error: Exception, hint: str) -> errors.KubebootError:
    cause = getattr(error, "strerror", None) or str(error)
    return errors.KubebootError(f"{path} cannot be updated: {cause.lower()}", hint=hint, reason="KB_OUTPUT")
