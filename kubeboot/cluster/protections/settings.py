"""Finds the settings and addons with which a restored cluster is more open than before."""

from __future__ import annotations

import dataclasses
import functools
import json
import operator
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from kubeboot.base.quoting import arg
from kubeboot.cluster.protections.state import Comparison, Loss, State, Update
from kubeboot.components.network import providers
from kubeboot.config import addons
from kubeboot.config.spec import ClusterSpec

IsWeaker = Callable[[Any, Any], bool]
"""Returns whether a restored value may protect less than the current one."""


def ranked(*values: object) -> IsWeaker:
    """Compare values that are listed from the weakest to the strongest. Any other is weaker still."""
    ranks = {value: rank for rank, value in enumerate(values, 1)}
    return lambda restored, current: ranks.get(restored, 0) < ranks.get(current, 0)


def grants_more(restored: object, current: Any) -> bool:  # noqa: ANN401 - any setting
    """Compare values that grant access, or lists of them."""
    if isinstance(restored, list):
        return any(each not in (current or ()) for each in restored)
    return bool(restored) and restored != current


@dataclasses.dataclass(frozen=True)
class Setting:
    """A field of the Cluster file. `effect` says what a weaker value means, and `command` sets it.

    If the current value is unknown, the restored one is compared with the value in `strongest`, if any.
    """

    path: str
    effect: str = "its later restrictions are lost"
    is_weaker: IsWeaker = operator.ne
    strongest: tuple[object, ...] = ()
    command: str = ""

    def __call__(self, data: Comparison) -> Iterator[Loss]:
        if not self.applies(data.restored):
            return
        restored, current = self.value(data.restored), data.current
        is_seen = self.path in data.seen_settings
        known = [data.seen_settings[self.path]] if is_seen else []
        known += [self.value(current)] if current and self.applies(current) else []
        is_settled = is_seen or (data.is_complete and current and current.spec)
        for value in (*known, *(() if is_settled else self.strongest)):
            if self.is_weaker(restored, value):
                text = f"the restored {self.path} {_describe(restored)}, so {self.effect}"
                condition = "" if value in known else "if you have changed that since the data was saved"
                yield Loss(text, condition=condition, update=self._update(restored, value))
                return

    def applies(self, state: State) -> bool:
        """Return whether the state has this setting."""
        section, *names = self.path.split(".")
        if state.spec is None or self.path in state.spec.networking.traits.refused_settings:
            return False
        return section != "addons" or addons.is_enabled(state.spec, names[0])

    def value(self, state: State) -> object:
        """Return the value, or None if it is empty."""
        value: Any = state.settings
        for name in self.path.split("."):
            value = (value or {}).get(name)
        return None if value in ([], {}, "") else value

    def _update(self, restored: object, value: object) -> Update:
        if self.command:
            return Update((self.command.removeprefix("kubeboot up ").format(arg(value).lower()),))
        # Only `null` removes what a setting has opened.
        patch: Any = _replacing(restored, (value or None) if self.is_weaker is grants_more else value)
        names = reversed(self.path.split("."))
        return Update(settings=functools.reduce(lambda inner, name: {name: inner}, names, patch))


def _replacing(old: object, new: object) -> object:
    """Return the new value with `null` for the old keys, which `up` would otherwise keep."""
    if not (isinstance(old, Mapping) and isinstance(new, Mapping)):
        return new
    return {key: _replacing(old.get(key), new.get(key)) for key in {**new, **old}}


def _describe(value: object) -> str:
    if isinstance(value, list):
        names = [each.get("issuerURL") if isinstance(each, dict) else each for each in value]
        if all(names):
            return f"has {', '.join(map(str, names))}"
    if isinstance(value, list | dict):
        return "has its earlier value"
    return "is not set" if value is None else f"is {json.dumps(value)}"


def pod_network(data: Comparison) -> Iterator[Loss]:
    """Report the Nodes' leftovers of the other backend, whose routes can take precedence."""
    spec, current = data.restored.spec, data.current
    if data.reaches_workers or spec is None or (backend := providers.of(spec).backend()) is None:
        return
    before = data.seen_settings.get("networking.encryption")
    if before is None and current and current.spec:
        before = current.spec.networking.encryption
    is_switching = data.restored.is_switching or (current is not None and current.is_switching)
    is_certain = is_switching or before not in (None, spec.networking.encryption)
    if is_certain or before is None:
        yield Loss(
            f"the restored pod network uses {backend.title}, and the pod traffic of a Node "
            "that is set up for another backend can be lost or unencrypted until the Node is updated",
            condition="" if is_certain else "if you have changed networking.encryption since then",
            update=Update(),
        )


def _disabling(spec: ClusterSpec, name: str) -> Iterator[str]:
    if not addons.is_managed(spec, name):
        yield f"kubeboot addon enable {arg(name)} --set {addons.MANAGED}=true --no-wait"
    yield f"kubeboot addon disable {arg(name)}"


def disabled_addons(data: Comparison) -> Iterator[Loss]:
    """Every addon has rights in the cluster. Without proof, name only those that clients can reach."""
    spec = data.restored.spec
    if spec is None:
        return
    order = [each.name for each in reversed(addons.enabled(spec))]
    exposed = {
        each.name for each in addons.enabled(spec) if each.description.service or each.description.login
    }
    for found, is_certain in data.returning(lambda state: (state.spec or spec).addons):
        names = [name for name in (*sorted(found - set(order)), *order) if name in found]
        if names := [name for name in names if is_certain or name in exposed]:
            yield Loss(
                f"the restore enables these addons, with their rights and ports: {', '.join(names)}",
                tuple(command for name in names for command in _disabling(spec, name)),
                "" if is_certain else "for those that you have disabled since the data was saved",
            )
