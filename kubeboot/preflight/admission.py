"""Checks that the pods that an upgrade or a drain replaces can start again."""

from __future__ import annotations

import itertools
from collections import defaultdict
from collections.abc import Iterator

from kubeboot.components.workloads import ledger
from kubeboot.kube.objects.names import shortened
from kubeboot.preflight import replacements
from kubeboot.preflight.model import Finding
from kubeboot.preflight.upgrade_context import UpgradeContext

KINDS = ("ValidatingWebhookConfiguration", "MutatingWebhookConfiguration")


def new_pods(context: UpgradeContext) -> Iterator[Finding]:
    """Check that the evicted pods, and in an upgrade the addons' pods, can be created and started."""
    evicted = context.moving
    own = ledger.own_workloads() if context.source != context.target else ()
    addons = (pod for pod in context.pods if pod.workload in own)
    yield from replacements.find_obstacles(context.api, (*evicted, *addons))
    # An addon's controller must not forbid the work on a control plane that the user has cordoned.
    others = (pod for pod in context.moving if not pod.paused_work)
    yield from replacements.find_homeless(context.places, others)


def webhooks(context: UpgradeContext) -> Iterator[Finding]:
    """Check for required webhooks that will reject requests while their only pod is evicted."""
    lists = (context.api.list("admissionregistration.k8s.io/v1", kind) for kind in KINDS if context.drained)
    required: dict[str, list[str]] = defaultdict(list)
    for configuration in itertools.chain.from_iterable(lists):
        for webhook in configuration.get("webhooks") or ():
            service = (webhook.get("clientConfig") or {}).get("service")
            if service and webhook.get("failurePolicy", "Fail") == "Fail":
                name = f"{webhook['name']} of {configuration['metadata']['name']}"
                required[f"{service['namespace']}/{service['name']}"].append(name)
    for service, names in required.items():
        if context.backends[service] == 1:
            yield Finding(
                "SingleWebhook",
                f"Service {service} has only one ready pod, so API requests that need its webhooks are"
                f" rejected while that pod is rescheduled: {shortened(names, 2)}",
                "run the webhook with two replicas", "warning",
            )  # fmt: skip


CHECKS = (new_pods, webhooks)
