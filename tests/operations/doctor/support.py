"""An etcd member for the tests of `doctor`, without a network."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from kubeboot.kube.etcd.etcd_client import ClientCredentials, MemberClient
from kubeboot.kube.etcd.etcd_usage import Ask


class ScriptedMember(MemberClient):
    """The real client, whose requests `respond` handles in place of the JSON gateway."""

    def __init__(self, respond: Ask) -> None:
        super().__init__(ClientCredentials(b"", b"", b""), "unused")
        self._respond = respond

    def _post(self, server: str, path: str, data: Mapping[str, Any], timeout: float) -> Mapping[str, Any]:
        return self._respond(path, data)
