"""`dns.wildcardDomains`: keeps search domains with a wildcard record from pods.

Pods try each search domain before a name with fewer than five dots, so a wildcard answers for almost every
name. The kubelet therefore gets a copy of its resolv.conf without such domains. The copy lists them, and only
the setting brings one back: a name server that is silent or fails proves nothing.
"""

from __future__ import annotations

import dataclasses
import re
from collections.abc import Collection, Mapping, Sequence

from kubeboot.base import yaml_text
from kubeboot.base.paths import KUBELET_DIR
from kubeboot.components.effective import kubelet as effective
from kubeboot.components.kubelet import kubelet_service
from kubeboot.config.node import FILTERED_RESOLV_CONF, NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Impact, Ok, Step, Target, Undecided, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.steps import files, units

STEP_ID = "kubelet/search-domains"
DROP_IN = f"{kubelet_service.CONFIG_DIR}/30-search-domains.conf"
_DROP_IN_DATA = yaml_text.dump(
    {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "resolvConf": FILTERED_RESOLV_CONF,
    }
).encode()
_RECORD = "# Dropped because of a wildcard record:"
_DOMAIN = re.compile(r"[a-z0-9_][a-z0-9_.-]*")
_APPLY = "in your Cluster file, and run `kubeboot up` with it"


def parse_domains(text: str) -> tuple[str, ...]:
    """Return the search domains that the kubelet takes from a resolv.conf: those of its last search line."""
    rows = [words[1:] for words in map(str.split, text.splitlines()) if words[:1] == ["search"]]
    return tuple(dict.fromkeys(filter(_DOMAIN.fullmatch, map(_canonical, rows[-1] if rows else ()))))


def _canonical(domain: str) -> str:
    return domain.lower().removesuffix(".")


def without_domains(text: str, dropped: Collection[str]) -> str:
    """Return a resolv.conf with the same name servers and options, but without these search domains."""
    rows = [words for words in map(str.split, text.splitlines()) if words]
    searches = [words[1:] for words in rows if words[0] == "search"]
    kept = [domain for domain in searches[-1] if _canonical(domain) not in dropped]
    others = (words for words in rows if words[0] in ("nameserver", "options"))
    lines = ((_RECORD, *sorted(dropped)), *others, *([("search", *kept)] if kept else []))
    return "".join(f"{' '.join(words)}\n" for words in lines)


def read_dropped(host: HostView) -> tuple[str, ...]:
    """Return the domains that this machine keeps from its pods."""
    first = (host.read(FILTERED_RESOLV_CONF) or b"").decode(errors="replace").partition("\n")[0]
    return tuple(first.removeprefix(_RECORD).split()) if first.startswith(_RECORD) else ()


def describe(domains: Sequence[str]) -> str:
    """Return the harm that wildcards below these search domains do."""
    return (
        f"every name below the search domain {', '.join(domains)} exists, so pods get the wildcard's address "
        "for external names, and for full names such as kubernetes.default.svc.cluster.local"
    )


def choices(domains: Sequence[str]) -> str:
    """Return both ways to decide."""
    names = ", ".join(domains)
    return (
        f"to keep {names} from new pods, set `dns.wildcardDomains: drop` {_APPLY}; "
        f"to keep {names} in their search list, set `dns.wildcardDomains: keep` instead"
    )


@dataclasses.dataclass(frozen=True)
class _Decision:
    """`source` is the text of the resolv.conf that the kubelet would otherwise use."""

    source: str = ""
    dropped: tuple[str, ...] = ()
    problem: Ok = dataclasses.field(default_factory=Ok)


class DropWildcards(Step):
    """The kubelet passes no search domain with a wildcard to pods, unless they may already rely on it."""

    setting: str | None
    of_cluster: tuple[str, ...] | None
    """The domains that the cluster has dropped since its creation; None if it may be passing some on."""
    version: str
    planned: tuple[files.EnsureFile, ...] = dataclasses.field(repr=False)
    """The kubelet's other files."""
    reader: units.FileReader
    impact: Impact = Impact.RESTART

    def check(self, view: View, values: Values) -> Check:
        decision = self._decide(view.host)
        if not decision.dropped:
            summary = "pass all search domains to new pods again"
            return Drift(summary, "change") if _existing(view.host) else decision.problem
        if all(isinstance(step.check(view, values), Ok) for step in self._files(decision)):
            return decision.problem
        names, is_new = ", ".join(decision.dropped), _is_new(view.host)
        warning = (
            f"pods do not get the search domain {names}, because every name below it exists; use full names "
            "for its machines, or set `dns.wildcardDomains: keep`"
            if is_new
            else f"running pods keep the search domain {names} until they are replaced"
        )
        is_known = set(decision.dropped) <= set(read_dropped(view.host))
        summary = f"write {FILTERED_RESOLV_CONF} without the search domain {names}"
        return Drift(summary, "create" if is_new else "change", warning="" if is_known else warning)

    def undo(self, view: View) -> Sequence[Undo]:
        paths = (each for path in (FILTERED_RESOLV_CONF, DROP_IN) for each in files.undo_path(view, path))
        return (*self.reader.undo_prepare_restart(view), *paths)

    def apply(self, target: Target, values: Values) -> None:
        decision = self._decide(target.host)
        if decision.dropped:
            for step in self._files(decision):
                step.apply(target, values)
        elif existing := _existing(target.host):
            self.reader.prepare_restart(target)
            for path in existing:
                target.host.remove(path)

    def _files(self, decision: _Decision) -> tuple[files.EnsureFile, ...]:
        """The kubelet reads the copy for each new pod, but the drop-in only when it starts."""
        text = without_domains(decision.source, decision.dropped)
        copy = files.EnsureFile(
            id=self.id, title=self.title, on=self.on, path=FILTERED_RESOLV_CONF, data=text.encode()
        )
        return copy, dataclasses.replace(
            copy, path=DROP_IN, data=_DROP_IN_DATA, mode=0o600, reader=self.reader
        )

    def _decide(self, host: HostView) -> _Decision:
        if self.setting == "keep":
            return _Decision()
        planned = {step.path: step.data for step in self.planned}
        decided = {*read_dropped(host), *(self.of_cluster or ())}
        source = self._read_source(host, planned)
        domains = parse_domains(source)
        asked = tuple(domain for domain in domains if domain not in decided)
        answers = host.wildcards(asked) if asked else {}
        found = [domain for domain in asked if answers.get(domain)]
        if found and (self.setting == "drop" or (self.of_cluster is not None and _is_new(host))):
            decided, found = decided.union(found), []
        dropped = tuple(domain for domain in domains if domain in decided)
        if (dropped or found) and (origin := self._find_override(host, planned)):
            harm = (*dropped, *found)
            hint = (
                f"remove {', '.join(harm)} from the resolv.conf that {origin} gives to the kubelet; "
                f"or, to keep it, set `dns.wildcardDomains: keep` {_APPLY}"
            )
            return _Decision(problem=Undecided(message=describe(harm), hint=hint))
        if found:
            return _Decision(source, dropped, Undecided(message=describe(found), hint=choices(found)))
        silent = ", ".join(domain for domain in asked if answers.get(domain) is None)
        warning = f"the search domain {silent} was not checked for a wildcard: no name server has responded"
        return _Decision(source, dropped, Ok(warning if silent else ""))

    def _read_source(self, host: HostView, planned: Mapping[str, bytes]) -> str:
        path = effective.read_settings(host, self.version, {**planned, DROP_IN: b""}).value("resolvConf")
        data = planned.get(path) or host.read(path) if isinstance(path, str) and path else None
        return (data or b"").decode(errors="replace")

    def _find_override(self, host: HostView, planned: Mapping[str, bytes]) -> str:
        """Return the user's file with a flag or a later drop-in, which would make the copy useless."""
        settings = effective.read_settings(host, self.version, {**planned, DROP_IN: _DROP_IN_DATA})
        is_used = settings.value("resolvConf") == FILTERED_RESOLV_CONF
        return "" if is_used else settings.origin("resolvConf") or "--resolv-conf"


def _existing(host: HostView) -> list[str]:
    """The drop-in comes first, so that it never names a missing file."""
    found = host.stats((DROP_IN, FILTERED_RESOLV_CONF))
    return [path for path in (DROP_IN, FILTERED_RESOLV_CONF) if found[path]]


def _is_new(host: HostView) -> bool:
    """Return whether the machine's kubelet has never run."""
    return not host.listdir(f"{KUBELET_DIR}/pods") and host.unit(kubelet_service.UNIT).active != "active"


def add_step(
    steps: tuple[Step, ...], spec: ClusterSpec, node: NodeSettings, of_cluster: tuple[str, ...] | None
) -> tuple[Step, ...]:
    """Return the kubelet's steps with this one, if pods may get a search domain.

    It needs none of the programs and images, so a silent name server is waited for while they are installed.
    """
    planned = tuple(step for step in steps if isinstance(step, files.EnsureFile))
    by_path = {step.path: step for step in planned}
    has_own_file = (
        b"resolvConf" in by_path[kubelet_service.CONFIG].data
        or b"--resolv-conf" in by_path[kubelet_service.FLAGS].data
    )
    reader = by_path[kubelet_service.NODE_CONFIG].reader
    if reader is None or not (node.has_search_domains or has_own_file):
        return steps
    drop = DropWildcards(
        id=STEP_ID,
        title="Keep search domains with a wildcard from pods",
        on=node.name,
        requires=frozenset({"kubelet/unit"}),
        after=frozenset({"kubelet/inputs", *(step.id for step in planned)}),
        configures=kubelet_service.RUNS,
        cost=1.5,
        setting=spec.dns.wildcard_domains,
        of_cluster=of_cluster,
        version=spec.kubernetes_version,
        planned=planned,
        reader=reader,
    )

    def order(step: Step) -> Step:
        if step.id != kubelet_service.SERVICE:
            return step
        return dataclasses.replace(
            step, requires=step.requires | {STEP_ID}, triggered_by=step.triggered_by | {STEP_ID}
        )

    return (drop, *map(order, steps))
