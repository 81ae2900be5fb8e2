"""A pytest plugin that fails a test if two steps of one of its runs could race.

Each run of the scheduler records which files, units and API objects its steps use. Two steps conflict if one
of them changes what the other changes or reads, and neither the graph nor a semaphore keeps them apart. The
order in which they happened to run is ignored. Reads count because a step often skips its own write after
it has seen that of another step.
"""

from __future__ import annotations

import contextvars
import dataclasses
import functools
import itertools
import re
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable, Iterator, Mapping
from typing import Any, Literal, NamedTuple

import pytest

from kubeboot.engine import execute, scheduler
from kubeboot.engine.last_working import LastWorkingConfig
from kubeboot.engine.plan import Plan, StepKey, predecessors, step_key, topological_order
from kubeboot.engine.step import CLUSTER, Step, Target
from kubeboot.kube.clients.api import describe_object
from kubeboot.steps import waits
from tests.fakes.api import subject
from tests.fakes.systemd import full_name

Verb = Literal["reads", "changes", "creates", "removes", "stops"]
"""Steps with the same verb have the same result in either order, unless the verb is `changes`."""
Uses = Callable[..., Iterable[tuple[Verb, str]]]
"""Returns the resources that a call with these arguments uses. `PATH/` stands for all files below PATH."""


def _path(verb: Verb) -> Uses:
    return lambda path, *_, **__: ((verb, path),)


def _tree(verb: Verb, path: str) -> tuple[tuple[Verb, str], ...]:
    return (verb, path), (verb, f"{path}/")


def _unit(verb: Verb) -> Uses:
    return lambda unit, **_: ((verb, full_name(unit)),)


def _object(verb: Verb) -> Uses:
    return lambda _, kind, name, namespace=None, **__: ((verb, subject(kind, name, namespace)),)


HOST_USES: Mapping[str, Uses] = {
    **dict.fromkeys(("read", "read_end", "read_part", "sha256", "stat"), _path("reads")),
    # The read cache adds the parents to each path.
    "stats": lambda paths: [("reads", path) for path in paths if not paths[0].startswith(f"{path}/")],
    **dict.fromkeys(("write", "append", "put", "symlink", "chmod"), _path("changes")),
    "mkdir": _path("creates"),
    "remove": _path("removes"),
    "remove_tree": functools.partial(_tree, "removes"),
    "rename": lambda path, to: _tree("changes", path) + _tree("changes", to),
    "copy_file": lambda path, to, *_, **__: (("reads", path), ("changes", to)),
    "copy_tree": lambda path, to: _tree("reads", path) + _tree("changes", to),
    "restore_snapshot": lambda snapshot, to, tool: (("reads", snapshot), *_tree("changes", to)),
    "unit": _unit("reads"),
    **dict.fromkeys(("start", "restart", "reload_or_restart"), _unit("changes")),
    **dict.fromkeys(("stop", "reset_failed"), _unit("stops")),
    **dict.fromkeys(
        ("enable", "disable"),
        lambda *units, **_: [("changes", f"the links of {full_name(u)}") for u in units],
    ),
    "set_sysctl": lambda key, value: (("changes", f"sysctl {key}"),),
}
API_USES: Mapping[str, Uses] = {
    "get": _object("reads"),
    **dict.fromkeys(("apply", "create"), lambda obj: (("changes", describe_object(obj)),)),
    "patch_merge": lambda _, kind, name, patch, namespace=None: (
        ("changes", subject(kind, name, namespace)),
    ),
    "delete": _object("removes"),
    "evict": lambda name, namespace, uid="": (("removes", subject("Pod", name, namespace)),),
}

HARMLESS_READS = (
    # These steps stop a unit unless another one has, or only enable it. It is started after all of them.
    ("kubelet/(binary|unit.*|.*config|flags|enabled)", ".* stops kubelet.service"),
    ("kubelet/client-certificate|kubeconfig/kubelet", ".* stops kubelet.service"),
    ("runtime/(binary-containerd|unit|config)", ".* stops containerd.service"),
    # One step reads the pod CIDR, and the others change labels and taints.
    ("network/first-pods", "node/(mark|address) changes Node .*"),
    # One step asks only whether the file exists, and the other never creates it.
    ("node/cni-config", "node/mtu changes /run/flannel/subnet.env"),
    # Whether or not the step recreates its directory in /run after a boot, the timer's script does.
    ("load-balancer/backends-state|firewall/addons-state", ".* containerd.service"),
    # The step looks for the user's static pods, and ignores those of kubeboot.
    ("snapshots/keys", ".* changes /etc/kubernetes/manifests/.*"),
)
"""Patterns for the id of a step, and for a write that may come before or after that step's reads."""
_UNRECORDED = (
    # A wait expects that others change what it reads.
    (execute, "wait_for"),
    (waits.Await, "check"),
    # The engine reads a unit once for all steps, in whichever comes first.
    (LastWorkingConfig, "save"),
)

_FOUND: set[str] = set()
"""The conflicts that have not been reported yet. An exception could be caught by the command under test."""

_STEP = contextvars.ContextVar[StepKey | None]("step", default=None)


class _Use(NamedTuple):
    step: StepKey
    verb: Verb

    def __str__(self) -> str:
        return f"{':'.join(self.step)} {self.verb} it"


class _Recorder:
    """Forwards to a machine or an API, and records the calls of steps."""

    def __init__(self, inner: object, methods: Mapping[str, Uses], log: defaultdict[str, set[_Use]]) -> None:
        self._inner, self._methods, self._log = inner, methods, log

    def __getattr__(self, name: str) -> Any:
        if name not in self._methods:
            return getattr(self._inner, name)

        def call(*arguments: Any, **options: Any) -> Any:
            if step := _STEP.get():
                for verb, resource in self._methods[name](*arguments, **options):
                    self._log[resource].add(_Use(step, verb))
            return getattr(self._inner, name)(*arguments, **options)

        setattr(self, name, call)
        return call


class _RecordedRun(scheduler._Run):
    def __init__(
        self, plan: Plan, hosts: Mapping[str, scheduler.HostContext], context: execute.RunContext
    ) -> None:
        self._plan = plan
        self._logs: defaultdict[str, defaultdict[str, set[_Use]]] = defaultdict(lambda: defaultdict(set))
        super().__init__(plan, {name: self._recorded(host) for name, host in hosts.items()}, context)

    def _recorded(self, context: scheduler.HostContext) -> scheduler.HostContext:
        target = context.target
        host = _Recorder(target.host, HOST_USES, self._logs[target.host.name])
        api = _Recorder(target.api, API_USES, self._logs[CLUSTER])
        return dataclasses.replace(context, target=Target(host, api, target.etcd))

    def _execute(self, step: Step) -> None:
        _STEP.set(step_key(step))
        super()._execute(step)

    def run(self) -> scheduler.Outcome:
        try:
            return super().run()
        finally:
            _FOUND.update(self._conflicts())

    def _conflicts(self) -> Iterator[str]:
        for log in self._logs.values():
            for resource, (write, use) in _overlaps(log):
                if not (self._are_apart(write.step, use.step) or _is_harmless(resource, write, use)):
                    yield f"{resource}: {min(write, use)}, and {max(write, use)}"

    def _are_apart(self, one: StepKey, other: StepKey) -> bool:
        if one == other or one in self._earlier[other] or other in self._earlier[one]:
            return True
        return any(semaphore.capacity == 1 for _, semaphore in self._slots_of(one) & self._slots_of(other))

    @functools.cached_property
    def _earlier(self) -> dict[StepKey, frozenset[StepKey]]:
        """The direct and indirect predecessors of each step."""
        direct, earlier = predecessors(self._plan), {}
        for step in topological_order(direct):
            earlier[step] = direct[step].union(*(earlier[each] for each in direct[step]))
        return earlier


def _overlaps(log: Mapping[str, set[_Use]]) -> Iterator[tuple[str, tuple[_Use, _Use]]]:
    """Yield each resource with a write and another use. One of them may be of a tree that contains it."""
    trees = tuple(resource for resource in log if resource.endswith("/") and resource != "/")
    for resource, own in log.items():
        uses = own.union(*(log[tree] for tree in trees if resource.startswith(tree)))
        for pair in itertools.product((use for use in uses if use.verb != "reads"), uses):
            if not own.isdisjoint(pair):
                yield resource, pair


def _is_harmless(resource: str, write: _Use, other: _Use) -> bool:
    if other.verb == "reads":
        change = f"{write.step[1]} {write.verb} {resource}"
        return any(
            re.fullmatch(reader, other.step[1]) and re.fullmatch(pattern, change)
            for reader, pattern in HARMLESS_READS
        )
    return write.verb == other.verb != "changes"


def _unrecorded(function: Callable[..., Any]) -> Callable[..., Any]:
    def call(*arguments: Any, **options: Any) -> Any:
        token = _STEP.set(None)
        try:
            return function(*arguments, **options)
        finally:
            _STEP.reset(token)

    return call


@pytest.fixture(autouse=True, scope="session")
def _recorded_runs() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scheduler, "_Run", _RecordedRun)
        for owner, name in _UNRECORDED:
            patch.setattr(owner, name, _unrecorded(getattr(owner, name)))
        yield


def take_conflicts() -> list[str]:
    """Return the conflicts of the runs since the last call. They then no longer fail the test."""
    conflicts = sorted(_FOUND)
    _FOUND.clear()
    return conflicts


@pytest.hookimpl(wrapper=True)
def pytest_runtest_call() -> Generator[None]:
    """Fail for the conflicts of a test and its fixtures. They may also explain another failure."""
    try:
        yield
    finally:
        if conflicts := take_conflicts():
            advice = (
                "These steps can race. Order them with `after` or `requires`, or give them one semaphore."
            )
            pytest.fail("\n  ".join((advice, *conflicts)))
