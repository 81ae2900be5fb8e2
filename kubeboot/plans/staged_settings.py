"""The otherwise immutable settings that `up` changes in stages: IPv6 ranges and the network's encryption."""

from __future__ import annotations

from kubeboot.base import errors
from kubeboot.config import existing_cluster
from kubeboot.config.spec import ClusterSpec
from kubeboot.kube.objects.cluster import ClusterFacts
from kubeboot.kube.records.ipv6_record import Ipv6Addition
from kubeboot.kube.records.network_switch_record import NetworkSwitch


def resolve(cluster: ClusterFacts, requested: ClusterSpec) -> ClusterSpec:
    """Return the cluster's spec with the change that is requested or unfinished. Raise if there are two."""
    addition, switch = cluster.unfinished(Ipv6Addition), cluster.unfinished(NetworkSwitch)
    spec = existing_cluster.with_added_ipv6(cluster.spec, requested)
    if addition:
        spec = existing_cluster.with_networking(
            spec, pod_subnet=addition.pods, service_subnet=addition.services
        )
    if switch:
        spec = existing_cluster.with_networking(spec, encryption=switch.encryption)
    spec = existing_cluster.with_requested_encryption(spec, requested)
    old, new = cluster.spec.networking, spec.networking
    if (addition or old.pod_subnet != new.pod_subnet) and (switch or old.encryption != new.encryption):
        later = "the change of networking.encryption" if addition else "the IPv6 ranges"
        raise errors.ConfigInvalid(
            "one run cannot both add IPv6 and change networking.encryption; nothing was changed",
            hint=f"run `kubeboot up` without {later} first",
            reason=NetworkSwitch.REASON,
        )
    return spec
