"""Reconnecting the etcd members after most of their addresses have changed.

Member addresses are stored in etcd's own data, and only a quorum can change them. Until there is a quorum,
nftables on each machine translates the stored addresses to the current ones, so the members resume with all
their data. Each member is then registered at its current address. If that address is still registered for
another member, an interim port is used first. Nothing listens on that port; it is translated too.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Mapping, Sequence

from kubeboot.base import clocks, templating
from kubeboot.components.control_plane.api_server_pause import EndStaticPods
from kubeboot.components.control_plane.static_pod import RUNS, with_new_inputs
from kubeboot.components.credentials import certificates
from kubeboot.components.etcd import local_member
from kubeboot.components.etcd.learner import correct_address
from kubeboot.engine.step import Blocked, Check, ConfiguredUnit, Drift, Impact, Ok, Step, Target, View
from kubeboot.engine.undo import Undo
from kubeboot.engine.values import Values
from kubeboot.host.api import HostView
from kubeboot.kube.etcd.etcd_api import PEER_PORT, Member
from kubeboot.pki import addresses, build, inspect, pem
from kubeboot.steps import files, restarts, units

INTERIM_PORT = 12380
UNIT = "kubeboot-etcd-addresses.service"
UNIT_FILE = f"/etc/systemd/system/{UNIT}"
RULES = "/usr/local/lib/kubeboot/etcd-addresses.nft"
TABLE = "kubeboot-etcd"

Places = Mapping[str, str]
"""The current address of each member's machine, by the member's ID."""


@dataclasses.dataclass(frozen=True)
class Translation:
    """Connections to `host` and `port` go to etcd's peer port at `address`."""

    host: str
    port: int
    address: str


def find_translations(members: Iterable[Member], places: Places) -> tuple[Translation, ...]:
    """Return the translations that make every member reachable at its machine's current address."""
    recorded = (
        Translation(*addresses.split(url.split("://")[-1], PEER_PORT), places[member.id])
        for member in members
        if member.id in places
        for url in member.peer_urls
    )
    interim = (Translation(address, INTERIM_PORT, address) for address in places.values())
    wrong = (each for each in recorded if (each.host, each.port) != (each.address, PEER_PORT))
    return tuple(dict.fromkeys((*wrong, *interim)))


def next_urls(members: Sequence[Member], places: Places) -> dict[str, str]:
    """Return the next peer URL, by member ID, for each member whose URL must change.

    This is the interim URL while the final one is registered for another member or is still translated.
    """
    urls = {}
    for member in members:
        if member.id in places:
            final = addresses.url(places[member.id], PEER_PORT)
            is_taken = any(final in other.peer_urls for other in members if other.id != member.id)
            urls[member.id] = addresses.url(places[member.id], INTERIM_PORT) if is_taken else final
    return {
        member.id: urls[member.id]
        for member in members
        if urls.get(member.id, "") not in ("", *member.peer_urls)
    }


# On each machine, before there is a quorum.


class EnsureAddresses(Step):
    """An etcd certificate includes these addresses among its SANs, because members verify each other."""

    pair: certificates.PairFiles
    signer: certificates.PairFiles
    addresses: tuple[str, ...]
    clock: clocks.Clock = dataclasses.field(default=clocks.utc_now, repr=False)

    def check(self, view: View, values: Values) -> Check:
        try:
            missing = self._missing(view.host)
        except ValueError:
            return Blocked(
                f"{self.pair.certificate} cannot be read, so etcd cannot start",
                hint="restore this machine's former address, and run the same command again",
                reason="KB_PKI",
            )
        return Drift(f"{self.pair.name} is missing {', '.join(missing)}", "change") if missing else Ok()

    def undo(self, view: View) -> Sequence[Undo]:
        return files.undo_path(view, self.pair.certificate)

    def apply(self, target: Target, values: Values) -> None:
        current, *signer = (target.host.read(path) or b"" for path in (self.pair.certificate, *self._signer))
        names = tuple(sorted({*inspect.alternative_names(pem.certificates(current)[0]), *self.addresses}))
        signed = build.with_names(current, names, build.KeyPair(*signer), at=self.clock())
        target.host.write(self.pair.certificate, signed, certificates.CERTIFICATE_MODE)

    @property
    def _signer(self) -> tuple[str, str]:
        return self.signer.certificate, self.signer.key

    def _missing(self, host: HostView) -> list[str]:
        names = inspect.alternative_names(pem.certificates(host.read(self.pair.certificate) or b"")[0])
        return [address for address in self.addresses if address not in names]


class EnsureManifestAddress(files.FileStep):
    """etcd listens at the machine's current address."""

    former: str
    current: str
    impact: Impact = Impact.API_GAP
    configures: ConfiguredUnit | None = RUNS
    path: str = local_member.manifest_path(local_member.ETCD)

    def check(self, view: View, values: Values) -> Check:
        return (
            Ok()
            if self.is_current(view.host)
            else Drift(f"{self.path}: {self.former} → {self.current}", "change")
        )

    def apply(self, target: Target, values: Values) -> None:
        manifest = target.host.read(self.path) or b""
        changed = local_member.replace_address(manifest, self.former, self.current)
        authority = target.host.sha256(certificates.pair_files(certificates.ETCD_AUTHORITY.file).certificate)
        text = with_new_inputs(manifest.decode(), changed.decode(), [authority or ""])
        target.host.write(self.path, text.encode(), 0o600)

    def is_current(self, host: HostView) -> bool:
        """Return whether the manifest has the current address."""
        member = local_member.find_member(host)
        return member is None or member.address == self.current


class StopStaticPod(EndStaticPods):
    """The kubelet is stopped while a static pod's manifest changes.

    Without an API server, the kubelet would neither stop the old pod nor start the new one.
    """

    def check(self, view: View, values: Values) -> Check:
        is_stopped = view.host.unit(restarts.KUBELET_UNIT).active in ("inactive", "failed")
        if self.replaced.is_current(view.host) or is_stopped:
            return super().check(view, values)
        return Drift(f"stop the kubelet and {', '.join(sorted(self.names))}", "change")


class EnsureTranslation(units.EnsureActive):
    """The translation rules are active, including after a reboot."""

    family: str

    def check(self, view: View, values: Values) -> Check:
        found = super().check(view, values)
        is_lost = isinstance(found, Ok) and (self.family, TABLE) not in view.host.nft_tables()
        return Drift("translate etcd's former addresses again", "change") if is_lost else found


class RemoveTranslation(Step):
    """Removes the address translation once etcd has stored the current addresses."""

    def check(self, view: View, values: Values) -> Check:
        return (
            Drift("remove the translation of etcd's former addresses", "remove")
            if self._remains(view.host)
            else Ok()
        )

    def apply(self, target: Target, values: Values) -> None:
        """Remove the unit file last, because the next run uses it to detect an unfinished removal."""
        if target.host.unit(UNIT).active == "active":
            target.host.stop(UNIT)
        for family, name in target.host.nft_tables():
            if name == TABLE:
                target.host.delete_nft_table(family, name)
        target.host.remove(RULES)
        units.remove_unit(target.host, UNIT)

    def _remains(self, host: HostView) -> bool:
        return host.stat(UNIT_FILE) is not None or any(name == TABLE for _, name in host.nft_tables())


def translation_steps(
    host: str, own: str, translations: Iterable[Translation], link: str = ""
) -> tuple[Step, ...]:
    """Return the steps for the rules and the unit that loads them. `own` is the machine's address.

    `link` is the machine's interface if it has no default route: the kernel refuses connections to addresses
    without a route before any rule can translate them.
    """
    rows, family = tuple(translations), "ip6" if ":" in own else "ip"
    text = templating.template(
        "etcd/addresses.nft.j2", family=family, table=TABLE, rows=rows, own=own, port=PEER_PORT
    )
    former = tuple(dict.fromkeys(row.host for row in rows if row.host != row.address)) if link else ()
    unit = templating.template(
        "systemd/kubeboot-etcd-addresses.service.j2",
        digest=files.digest(text),
        rules=RULES,
        link=link,
        former=former,
        own=own,
    )
    return (
        files.EnsureUnitFile(
            id="moved/translation-unit",
            title="Write the unit that translates etcd's former addresses",
            on=host,
            path=UNIT_FILE,
            data=unit.encode(),
            unit=UNIT,
        ),
        files.EnsureFile(
            id="moved/translation-rules",
            title="Write the rules that translate etcd's former addresses",
            on=host,
            requires=frozenset({"moved/translation-unit"}),
            path=RULES,
            data=text.encode(),
        ),
        EnsureTranslation(
            id="moved/translation",
            title="Translate etcd's former addresses to the current ones",
            on=host,
            requires=frozenset({"moved/translation-unit", "moved/translation-rules"}),
            triggered_by=frozenset({"moved/translation-unit", "moved/translation-rules"}),
            unit=UNIT,
            family=family,
        ),
    )


# Once there is a quorum.


class SetPeerUrls(Step):
    """etcd has recorded these members at these URLs."""

    urls: tuple[tuple[str, str], ...]
    """Pairs of member ID and peer URL."""

    def check(self, view: View, values: Values) -> Check:
        wrong = self._wrong(view.etcd.members())
        text = ", ".join(f"{member.label}: {member.peer_urls[0]} → {url}" for member, url in wrong)
        return Drift(f"correct addresses in etcd: {text}", "change") if wrong else Ok()

    def apply(self, target: Target, values: Values) -> None:
        with target.etcd.exclusively():
            for member, url in self._wrong(target.etcd.members()):
                correct_address(target.etcd, member, url)

    def _wrong(self, members: Iterable[Member]) -> list[tuple[Member, str]]:
        urls = dict(self.urls)
        return [(m, urls[m.id]) for m in members if m.id in urls and urls[m.id] not in m.peer_urls]
