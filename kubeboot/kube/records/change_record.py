"""Records of changes that take several runs, in annotations that workstations and joining machines read."""

from __future__ import annotations

import dataclasses
import datetime
import getpass
import json
import platform
from typing import Any, ClassVar, Literal, Self

from kubeboot.base import errors
from kubeboot.kube.bootstrap.rbac import KUBE_SYSTEM
from kubeboot.kube.clients.api import ApiView, Object
from kubeboot.kube.objects import configmaps

ChangeKind = Literal[
    "upgrade", "upgrade rollback", "CA rotation", "key rotation", "adoption", "IPv6", "network switch"
]
"""`CA rotation` replaces the Kubernetes CA, which every machine has. `key rotation` is any other rotation."""


@dataclasses.dataclass(frozen=True)
class ChangeRecord:
    """The record of a change. It stays in the cluster when the change is `finished`."""

    ANNOTATION: ClassVar[str]
    """On ConfigMap kubeboot-config: even a bootstrap token may read that one."""
    REASON: ClassVar[str]
    """The reason id of commands that are refused because of the change."""

    finished: bool = dataclasses.field(default=False, kw_only=True)

    @property
    def kind(self) -> ChangeKind:
        """The kind of change, which decides what other commands may run meanwhile."""
        raise NotImplementedError

    @property
    def sentence(self) -> str:
        """Which change it is, who started it, and when."""
        raise NotImplementedError

    @property
    def resume_command(self) -> str:
        """The command that continues the change."""
        raise NotImplementedError

    @property
    def rollback_command(self) -> str | None:
        """The command that rolls the change back; None if that is impossible, or has begun."""
        return None

    @property
    def progress(self) -> str:
        """The statement that the change is unfinished."""
        return f"{self.sentence}{',' if ',' in self.sentence else ''} is still in progress"

    @property
    def hint(self) -> str:
        """How to end the change."""
        rollback = f"; `{self.rollback_command}` rolls it back" if self.rollback_command else ""
        resume = f"resume it from any workstation with `{self.resume_command}` and the same inventory"
        return resume + rollback

    def refusal(self) -> errors.Occupied:
        """Return the error of a command that has to wait for the end of the change."""
        return errors.Occupied(f"{self.progress}: nothing was changed", hint=self.hint, reason=self.REASON)

    def ended(self) -> Self:
        """Return this record, marked as finished."""
        return dataclasses.replace(self, finished=True)

    def encode(self) -> str:
        """Return the annotation's value."""
        return json.dumps(dataclasses.asdict(self), sort_keys=True)

    @classmethod
    def read(cls, api: ApiView) -> Self | None:
        """Return the last change; None if there was none, or if another program wrote the annotation."""
        return cls.decode(api.get("v1", "ConfigMap", configmaps.KUBEBOOT, KUBE_SYSTEM))

    @classmethod
    def decode(cls, config_map: Object | None) -> Self | None:
        """Return the record in ConfigMap kubeboot-config."""
        text = ((config_map or {}).get("metadata", {}).get("annotations") or {}).get(cls.ANNOTATION)
        try:
            data: Any = json.loads(text or "null")
            names = (field.name for field in dataclasses.fields(cls))
            fields = {name: data[name] for name in names if name in data}
            return cls(**fields) if fields else None
        except (ValueError, TypeError):
            return None


def describe_start(started_by: str, started_at: str) -> str:
    """`, which alice@ws1 started at …`, as far as it is known."""
    by = f", which {started_by} started" if started_by else ""
    return f"{by} at {started_at}" if by and started_at else by


def started_now() -> tuple[str, str]:
    """Return who starts a change, as user@host, and when."""
    now = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
    return f"{getpass.getuser()}@{platform.node()}", now
