"""Starts together the API requests with which a read-only fleet command learns about its cluster."""

from __future__ import annotations

from kubeboot.base import read_only
from kubeboot.cluster.setup import preflight
from kubeboot.fleet.discovery import record
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView
from kubeboot.kube.objects import cluster
from kubeboot.kube.records import complete_settings, load_balancers


def start(api: ApiView) -> None:
    cluster.request_facts(api)
    preflight.request_join_context(api)
    read_only.ahead(
        lambda: api.get("v1", "Secret", record.NAME, KUBE_SYSTEM),
        lambda: api.get(*complete_settings.KEY),
        lambda: load_balancers.read(api),
    )
