"""`kubeboot certs renew`: renews certificates on this machine, regardless of their expiry dates."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from kubeboot.base import clocks, errors, user_files
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.machine.run_plan import dry_run, run_plan
from kubeboot.cluster.setup import existing_settings
from kubeboot.cluster.state import own_keys
from kubeboot.components.cluster import foreign_cluster
from kubeboot.components.credentials import renewal
from kubeboot.components.credentials.renewal import MachineCertificate
from kubeboot.components.etcd import client_certificate, etcd_machine
from kubeboot.components.load_balancer import haproxy
from kubeboot.config.problems import did_you_mean
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.events import Emit, Notice
from kubeboot.engine.plan import Plan
from kubeboot.engine.values import Secret
from kubeboot.host.api import HostView
from kubeboot.host.local import LocalHost, LocalView
from kubeboot.kube.clients.api import NoApi
from kubeboot.pki import build, inspect, profiles
from kubeboot.preflight import clock

ALL = "all"
MAX_KEY = 1 << 16


def renew(names: tuple[str, ...], ca_keys: str | None, emit: Emit, *, dry: bool) -> tuple[str, ...]:
    """Renew the given certificates, or all whose CA key is available. This needs neither the API nor etcd.

    `ca_keys` is a PKI directory with CA keys. Returns the paths of the renewed certificates.
    """
    host = LocalView()
    facts = host.facts()
    if facts.uid != 0:
        raise errors.PreflightFailed("only root can read the CA keys", hint="run the same command with sudo")
    foreign_cluster.require_none(host, hint="on a kubeadm cluster, use `kubeadm certs renew all`")
    if problem := clock.find_problem(host, facts, haproxy.read_api_servers(host)):
        raise errors.PreflightFailed(f"{problem}; nothing was changed", hint=clock.FIX)
    chosen = choose(renewal.read_certificates(host), names)
    own_keys.require_valid(host, only_authorities=True)
    signers = read_signers(host, ca_keys)
    unsigned = [certificate for certificate in chosen if certificate.signer not in signers]
    if unsigned and (names or len(unsigned) == len(chosen)):
        raise _no_key(unsigned)
    for certificate in unsigned:
        emit(Notice("warning", f"{certificate.path} is not renewed: the key of its CA is not available"))
    renewed = tuple(certificate for certificate in chosen if certificate.signer in signers)
    steps = _steps(host, renewed, signers)
    plan = Plan("certs-renew", f"{host.name}: renew its certificates", steps, {host.name: "control_plane"})
    if dry:
        dry_run(plan, host.name, host, NoApi(), emit)
        return ()
    run_plan(plan, LocalHost(host.name), NoApi(), emit)
    return tuple(certificate.path for certificate in renewed)


def choose(present: Iterable[MachineCertificate], names: tuple[str, ...]) -> tuple[MachineCertificate, ...]:
    """Return the named certificates, or all that kubeboot renews. Raise UsageProblem for an unknown name.

    `scheduler.conf` also selects the scheduler's own certificate, as in kubeadm.
    """
    known = {c.name: c for c in present if not c.is_authority and c.renewer != "kubelet"}
    if not known:
        raise errors.UsageProblem(
            "there is no certificate on this machine that kubeboot renews",
            hint="run this on a control plane or a dedicated etcd machine; kubelets renew automatically",
        )
    if not names or ALL in names:
        return tuple(known.values())
    found = {name: known.get(name) or known.get(name.removesuffix(".conf")) for name in names}
    for name, certificate in found.items():
        if certificate is None:
            hint = did_you_mean(name, known) or f"the available certificates are {', '.join(known)}"
            raise errors.UsageProblem(f"there is no certificate `{name}` to renew on this machine", hint=hint)
    own = (known.get(name.removesuffix(".conf")) for name in names)
    return tuple(dict.fromkeys(certificate for certificate in (*found.values(), *own) if certificate))


def read_signers(host: HostView, directory: str | None) -> Mapping[str, build.KeyPair]:
    """Return the CAs whose keys are on this machine or in `directory`, by name."""
    signers = {}
    for row in profiles.AUTHORITIES:
        path = f"{PKI_DIR}/{row.file}"
        certificate = host.read(f"{path}.crt")
        key = _read_key(f"{directory}/{row.file}.key") if directory else None
        key = key or host.read(f"{path}.key")
        if certificate and key:
            if problems := inspect.authority_problems(certificate, key, at=clocks.utc_now()):
                raise errors.KubebootError(
                    f"{path}.crt {' and '.join(problems)}",
                    hint="provide the key that belongs to this certificate",
                    reason="KB_PKI",
                )
            signers[row.name] = build.KeyPair(certificate, key)
    return signers


def _read_key(path: str) -> bytes | None:
    try:
        return user_files.read_text(path, MAX_KEY).encode()
    except FileNotFoundError:
        return None
    except OSError as error:
        raise errors.UsageProblem(f"{path} cannot be read: {user_files.describe(error)}") from None


def _no_key(unsigned: Iterable[MachineCertificate]) -> errors.KubebootError:
    paths = ", ".join(certificate.path for certificate in unsigned)
    return errors.PreflightFailed(
        f"the CA key for {paths} is not on this machine; nothing was changed",
        hint="use --ca-keys to specify a directory that contains ca.key, front-proxy-ca.key or etcd/ca.key",
        reason="KB_CA_KEY_MISSING",
    )


def _steps(
    host: HostView, chosen: Iterable[MachineCertificate], signers: Mapping[str, build.KeyPair]
) -> tuple[renewal.RenewCertificate, ...]:
    spec = etcd_machine.read_description(host) or existing_settings.read_local_spec(host) or ClusterSpec()

    def days(certificate: MachineCertificate) -> int:
        if spec.etcd.external and certificate.path == spec.etcd.external.cert_file:
            return client_certificate.days(signers[certificate.signer], clocks.utc_now())
        return spec.certificates.validity_days

    return tuple(
        renewal.RenewCertificate(
            id=f"renew/{certificate.name}",
            title=f"Renew {certificate.path}",
            on=host.name,
            certificate=certificate,
            signer=Secret(signers[certificate.signer]),
            days=days(certificate),
        )
        for certificate in chosen
    )
