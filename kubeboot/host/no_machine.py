"""The host of a run that works only through the API, as on a workstation."""

from __future__ import annotations

from collections.abc import Callable
from typing import NoReturn, cast

from kubeboot.host.api import CommandFailed, HostTarget


class _NoMachine:
    """Refuses every read and write, so that a workstation is never mistaken for a machine of the cluster."""

    name = "workstation"

    def __getattr__(self, method: str) -> Callable[..., NoReturn]:
        if not hasattr(HostTarget, method):
            raise AttributeError(method)
        return _refuse


def _refuse(*_: object, **__: object) -> NoReturn:
    raise CommandFailed("this step needs a machine of the cluster", hint="run the command on a control plane")


NO_MACHINE = cast(HostTarget, _NoMachine())
