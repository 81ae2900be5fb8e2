"""Reads and marks the kubeconfigs beside a Cluster file."""

from __future__ import annotations

import contextlib
import dataclasses
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

from kubeboot.base import errors, user_files, yaml_text
from kubeboot.cluster.machine import user_kubeconfig
from kubeboot.cluster.machine.cluster_access import MAX_KUBECONFIG
from kubeboot.cluster.machine.user_kubeconfig import Link

CLUSTER_FILE = "cluster.yaml"
HEADER = "# To apply changes, run `kubeboot up --config "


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
                document = yaml_text.load_untrusted(user_files.read_text(path, MAX_KUBECONFIG))
                for row in document["clusters"]:
                    if (link := user_kubeconfig.read_link(row["cluster"])).id:
                        yield SavedKubeconfig(path, row["name"], link, document)


def is_linked(link: Link, cluster_file: Path) -> bool:
    """Return whether a kubeconfig beside the file was saved for it. Their directory may have moved."""
    return Path(link.config).name == cluster_file.name


def retire_kubeconfigs(cluster_file: Path, cluster_id: str) -> None:
    """Mark a removed cluster's entries, if they can be written, so that commands can say why they fail."""
    for each in find_kubeconfigs(cluster_file):
        if each.link.id == cluster_id:
            row = next(row for row in each.document["clusters"] if row["name"] == each.name)
            link = dataclasses.replace(each.link, retired=True)
            row["cluster"] = user_kubeconfig.with_link(row["cluster"], link)
            with contextlib.suppress(OSError):
                user_files.replace(each.path, yaml_text.dump(each.document).encode(), user_files.SECRET)


def write_kubeconfig(path: Path, document: Mapping[str, Any]) -> None:
    """Replace a saved kubeconfig."""
    try:
        user_files.replace(path, yaml_text.dump(document).encode(), user_files.SECRET)
    except OSError as error:
        raise errors.KubebootError(
            f"{path} cannot be updated: {(error.strerror or str(error)).lower()}",
            hint="`kubeboot kubeconfig --config FILE` prints a current one",
            reason="KB_OUTPUT",
        ) from None
