"""Functions that convert fields of kubeadm's documents, for the tables in `fields`."""

from __future__ import annotations

import dataclasses
import datetime
import pathlib
import re
from collections.abc import Callable, Mapping
from typing import Any

from kubeboot.base import errors
from kubeboot.config import cri, derived, layers, phases, syntax
from kubeboot.config.layers import ConfiguredSecret, Layer, RunSettings
from kubeboot.config.problems import (
    FieldPath,
    Origin,
    Problem,
    Suggestion,
    did_you_mean,
    format_path,
    nearest_origin,
    quote_value,
)
from kubeboot.config.yaml_document import Document
from kubeboot.pki import sealed, tokens


class Conversion:
    """The result of a conversion so far: a layer, settings of the run, warnings and problems."""

    def __init__(self, doc: Document) -> None:
        self._doc = doc
        self.data: Mapping[str, Any] = doc.data
        self.layer = Layer()
        self.run = RunSettings()
        self.warnings: list[str] = []
        self.problems: list[Problem] = []

    def move(self, path: FieldPath, to: FieldPath, value: object) -> None:
        """Copy a value to `to`. Problems with the value still refer to its original field."""
        before, other = derived.value_at(self.layer.data, format_path(to)), self.layer.origins.get(to)
        if isinstance(before, str) and before != value and other:
            reason = f"kubeboot has a single {format_path(to)}, which is set to {quote_value(value)}"
            self.warnings.append(f"{other}: {other.field} has no effect: {reason}")
        data: Any = value
        for part in reversed(to):
            data = {part: data}
        self.layer = layers.merge(self.layer, Layer(data, self._moved_origins(path, to)))

    def move_items(self, path: FieldPath, to: FieldPath, items: Mapping[int, object]) -> None:
        """Copy some items of a list, which are given by their positions in it."""
        self.move(path, to, tuple(items.values()))
        positions = {old: new for new, old in enumerate(items)}
        origins = {
            (*to, positions[rest[0]], *rest[1:]): origin
            for rest, origin in self._moved_origins(path, ()).items()
            if rest and rest[0] in positions
        }
        self.layer = layers.merge(self.layer, Layer({}, origins))

    def _moved_origins(self, path: FieldPath, to: FieldPath) -> dict[FieldPath, Origin]:
        return {
            (*to, *old[len(path) :]): dataclasses.replace(origin, field=origin.field or format_path(old))
            for old, origin in self._doc.origins.items()
            if old[: len(path)] == path
        }

    def set_run(self, **settings: Any) -> None:  # noqa: ANN401
        """Change settings of the run."""
        self.run = dataclasses.replace(self.run, **settings)

    def warn(self, path: FieldPath, message: str) -> None:
        """Add a warning about a field that has an effect."""
        self.warnings.append(f"{self._origin(path)}: {format_path(path)}: {message}")

    def warn_no_effect(self, path: FieldPath, reason: str) -> None:
        """Add a warning about a field that has no effect."""
        self.warnings.append(f"{self._origin(path)}: {format_path(path)} has no effect: {reason}")

    def add_problem(self, path: FieldPath, message: str, fix: str | Suggestion | None = None) -> None:
        """Add a problem, which causes the configuration to be rejected."""
        self.problems.append(Problem(path, message, fix, self._origin(path)))

    def texts(self, path: FieldPath, value: Any) -> tuple[str, ...]:  # noqa: ANN401
        """Return the value if it is a list of strings. Otherwise add a problem and return an empty tuple."""
        if isinstance(value, tuple) and all(isinstance(item, str) for item in value):
            return value
        self.add_problem(path, "must be a list of strings")
        return ()

    def text(self, path: FieldPath, value: object) -> str:
        """Return the value if it is a string. Otherwise add a problem and return an empty string."""
        if isinstance(value, str):
            return value
        self.add_problem(path, "must be a string", "quote it")
        return ""

    def _origin(self, path: FieldPath) -> Origin:
        origin = nearest_origin(path, self._doc.origins) or Origin(self._doc.source, self._doc.line)
        return dataclasses.replace(origin, field=format_path(path))


Converter = Callable[[Conversion, FieldPath, object], None]
_TOKEN_DEFAULTS = {
    "usages": {"signing", "authentication"},
    "groups": {"system:bootstrappers:kubeadm:default-node-token"},
}
_DEFAULT_GATES = {
    "ControlPlaneKubeletLocalMode": True,
    "EtcdLearnerMode": True,
    "NodeLocalCRISocket": True,
    "RootlessControlPlane": False,
    "WaitForAllControlPlaneComponents": True,
}
_DEFAULT_CONNTRACK = {
    "maxPerCore": 32768,
    "min": 131072,
    "tcpEstablishedTimeout": 86400,
    "tcpCloseWaitTimeout": 3600,
}
"""kube-proxy's defaults, in seconds where they are durations. kubeboot sets them as sysctls."""


def with_value(item: Any) -> Any:  # noqa: ANN401 - not validated yet
    """Return a flag or variable with an empty value if it has none."""
    return {**item, "value": item.get("value", "")} if isinstance(item, dict) else item


def version(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert kubernetesVersion. An upstream release label means the newest version that kubeboot knows."""
    if isinstance(value, str):
        value = re.sub("^latest", "stable", value.removeprefix("release/"))
    if value not in ("stable", "stable-1"):
        work.move(path, path, value)


def ranges(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert podSubnet, serviceSubnet, and kube-proxy's clusterCIDR."""
    to = ("networking", "podSubnet") if path == ("clusterCIDR",) else path
    work.move(path, to, syntax.normalize_ranges(value, lenient=True) if isinstance(value, str) else value)


def endpoint(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert controlPlaneEndpoint, in which an IPv6 address without a port has no brackets."""
    is_ipv6 = isinstance(value, str) and ":" in value and syntax.parse_ip(value)
    work.move(path, path, f"[{value}]" if is_ipv6 else value)


def address(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert advertiseAddress. An unspecified address means the address of the default route."""
    parsed = syntax.parse_ip(str(value))
    if parsed is None or not parsed.is_unspecified:
        work.move(path, ("node", "advertiseAddress"), value)


def bind_port(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert bindPort. Zero means the default."""
    if value != 0:
        work.move(path, ("apiServer", "bindPort"), value)


def cri_socket(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert criSocket. containerd's usual socket means the containerd that kubeboot installs."""
    if not isinstance(value, str) or cri.external_endpoint(value):
        work.move(path, ("node", "criSocket"), value)


def runtime_endpoint(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert containerRuntimeEndpoint, which is a per-machine setting if the runtime is external."""
    is_external = isinstance(value, str) and cri.external_endpoint(value)
    work.move(path, ("node", "criSocket") if is_external else ("kubelet", *path), value)


def patch_directory(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert patches.directory, which may be relative to the working directory."""
    text = work.text(path, value)
    if text and text.isprintable() and syntax.check_absolute_path(text):
        text = str(pathlib.Path(text).resolve())
    if text:
        work.move(path, path, text)


def feature_gates(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert kubeadm's own featureGates. PublicKeysECDSA overrides encryptionAlgorithm."""
    gates = dict(value) if isinstance(value, dict) else {"": value}
    if isinstance(is_ecdsa := gates.pop("PublicKeysECDSA", None), bool):
        work.move(path, ("certificates", "algorithm"), "ECDSA-P256" if is_ecdsa else "RSA-2048")
    if any(_DEFAULT_GATES.get(name) != is_on for name, is_on in gates.items()):
        work.warn_no_effect(path, "these are feature gates of kubeadm itself")


def algorithm(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert encryptionAlgorithm."""
    if derived.value_at(work.data, "featureGates.PublicKeysECDSA") is None:
        work.move(path, ("certificates", "algorithm"), value)


def conntrack(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert kube-proxy's conntrack section, omitting default values."""
    if isinstance(value, dict):
        numbers = {name: syntax.parse_go_duration(str(each)) or each for name, each in value.items()}
        value = {name: each for name, each in value.items() if numbers[name] != _DEFAULT_CONNTRACK.get(name)}
    work.move(path, ("kubeProxy", *path), value)


def volumes(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert extraVolumes, which are read-write by default in kubeadm, but read-only in kubeboot."""
    if isinstance(value, tuple):
        value = tuple({"readOnly": False, **item} if isinstance(item, dict) else item for item in value)
    work.move(path, (path[0], "extraVolumes"), value)


def variables(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert extraEnvs. `valueFrom` is rejected, because a static pod cannot refer to API objects."""
    for n, item in enumerate(value if isinstance(value, tuple) else ()):
        if isinstance(item, dict) and "valueFrom" in item:
            work.add_problem((*path, n, "valueFrom"), "is not supported", "use `value`")
            return
    work.move(
        path, (path[0], "extraEnvs"), tuple(map(with_value, value)) if isinstance(value, tuple) else value
    )


def ignored_findings(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert ignorePreflightErrors."""
    work.set_run(ignore_preflight_errors=work.texts(path, value))


def certificate_key(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert certificateKey."""
    try:
        key = sealed.parse_key(work.text(path, value))
    except errors.UsageProblem as error:
        work.add_problem(path, error.message)
    else:
        work.set_run(certificate_key=ConfiguredSecret(key))


def control_plane(work: Conversion, _path: FieldPath, _value: object) -> None:
    """The section `controlPlane` of a JoinConfiguration makes the machine a control plane."""
    work.set_run(control_plane=True)


def dry_run(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert dryRun."""
    if isinstance(value, bool):
        work.set_run(dry_run=value)
    else:
        work.add_problem(path, "must be true or false")


def skipped_phases(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert skipPhases."""
    names = work.texts(path, value)
    _, problems = phases.resolve(names)
    for problem in problems:
        work.add_problem(path, problem.message, problem.fix)
    work.set_run(skip_phases=(*work.run.skip_phases, *names))


def dns_disabled(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert dns.disabled, which skips the installation of CoreDNS."""
    _skip_if(work, path, value, "dns")


def proxy_disabled(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert proxy.disabled, which skips the installation of kube-proxy."""
    _skip_if(work, path, value, "proxy")


def proxy_mode(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert kube-proxy's mode. nftables is the default, and replaces ipvs."""
    if value == "iptables":
        work.move(path, ("kubeProxy", "mode"), value)
    elif value != "nftables":
        work.warn_no_effect(path, "kube-proxy runs in nftables mode")


def _skip_if(work: Conversion, path: FieldPath, value: object, phase: str) -> None:
    if not isinstance(value, bool):
        work.add_problem(path, "must be true or false")
    elif value:
        work.set_run(skip_phases=(*work.run.skip_phases, phase))


def validity(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert certificateValidityPeriod."""
    _convert_to_days(work, path, value, "validityDays")


def ca_validity(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert caCertificateValidityPeriod."""
    _convert_to_days(work, path, value, "caValidityDays")


def _convert_to_days(work: Conversion, path: FieldPath, value: object, field: str) -> None:
    duration = syntax.parse_duration(work.text(path, value))
    if duration is None or duration < datetime.timedelta(days=1):
        work.add_problem(path, "is not a duration of at least a day", "write it like 8760h0m0s")
        return
    if duration % datetime.timedelta(days=1):
        work.warn(path, f"rounded down to {duration.days} days")
    work.move(path, ("certificates", field), duration.days)


def bootstrap_tokens(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert bootstrapTokens. `init` creates only the first token."""
    entries = value if isinstance(value, tuple) else ()
    if not entries and value != ():
        work.add_problem(path, "must be a list")
    for n, entry in enumerate(entries):
        at: FieldPath = (*path, n)
        if not isinstance(entry, dict):
            work.add_problem(at, "must be a mapping of fields")
        elif n:
            work.warn_no_effect(at, "init creates only one token; create more with `kubeboot token create`")
        else:
            _convert_token(work, at, entry)


def _convert_token(work: Conversion, at: FieldPath, entry: Mapping[str, Any]) -> None:
    known = ("token", "ttl", "description", "usages", "groups", "expires")
    for name, value in entry.items():
        path: FieldPath = (*at, name)
        if value in ("", ()) or (
            isinstance(value, tuple) and set(map(str, value)) == _TOKEN_DEFAULTS.get(name)
        ):
            continue
        if name == "token":
            _set_token(work, path, value)
        elif name == "ttl":
            _set_token_ttl(work, path, value)
        elif name in known:
            work.warn_no_effect(path, "init always creates a join token like kubeadm's default token")
        else:
            work.add_problem(path, "unknown field", did_you_mean(name, known))


def _set_token_ttl(work: Conversion, path: FieldPath, value: object) -> None:
    duration = syntax.parse_duration(value) if isinstance(value, str) else None
    if duration is None:
        work.add_problem(
            path, "is not a duration", "write it like 24h, or 0s for a token that does not expire"
        )
    else:
        work.set_run(token_ttl=duration)


def _set_token(work: Conversion, path: FieldPath, value: object) -> None:
    try:
        token = tokens.parse(work.text(path, value))
    except errors.UsageProblem as error:
        work.add_problem(path, error.message, "`kubeboot token generate` prints a valid token")
    else:
        work.set_run(token=ConfiguredSecret(token.text))


def join_token(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert the discovery token, or else tlsBootstrapToken."""
    if work.run.token is None or path[1] == "bootstrapToken":
        _set_token(work, path, value)


def join_endpoint(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert apiServerEndpoint, which must have a port."""
    text = work.text(path, value)
    try:
        _, port = syntax.split_endpoint(text)
        if port is None:
            raise ValueError("has no port")
    except ValueError as error:
        work.add_problem(path, f"`{text}` {error}", "write it like 10.0.0.11:8443")
    else:
        work.set_run(endpoint=text)


def ca_cert_hashes(work: Conversion, path: FieldPath, value: object) -> None:
    """Convert caCertHashes."""
    work.set_run(ca_pins=work.texts(path, value))
