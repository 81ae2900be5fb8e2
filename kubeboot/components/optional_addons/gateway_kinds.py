"""The kinds of the Gateway API, which all of its implementations in a cluster share.

Definitions that Cilium, Istio or Traefik have installed are used unchanged. Removing a kind would delete all
of its routes, and replacing it would drop the fields of a newer or an experimental version.
"""

from __future__ import annotations

from kubeboot.components.optional_addons.ownership import CRD, has_label
from kubeboot.config import versions
from kubeboot.engine.step import Blocked
from kubeboot.kube.clients.api import Object

GROUP = "gateway.networking.k8s.io"
OLDEST = (1, 3)
"""The release of the Gateway API that the addon's Contour is built with."""


def is_provided(live: Object | None) -> bool:
    """Return whether an object is a user-managed CustomResourceDefinition of the Gateway API."""
    is_kind = live and live["kind"] == CRD[1] and live["metadata"]["name"].endswith(f".{GROUP}")
    return bool(live and is_kind and not has_label(live))


def refusal(live: Object, addon: str) -> Blocked | None:
    """Return why an addon cannot use a user-managed definition; None if it can."""
    text = str((live["metadata"].get("annotations") or {}).get(f"{GROUP}/bundle-version", ""))
    version = versions.parse(text.partition("-")[0])
    if version is not None and (version.major, version.minor) >= OLDEST:
        return None
    return Blocked(
        f"the cluster has {live['metadata']['name']} from Gateway API {text or '(unknown version)'}, "
        f"but {addon} needs v{OLDEST[0]}.{OLDEST[1]} or later",
        "upgrade the Gateway API CRDs in place, with the tool that installed them; "
        "deleting one would delete all objects of its kind",
        "KB_ADDON",
    )
