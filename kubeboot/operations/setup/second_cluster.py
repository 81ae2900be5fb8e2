"""Keeps a recreated first control plane from starting a second cluster with the credentials of the first.

The first cluster's machines would trust it, and their kubelets would stop all pods that it does not know.
The endpoint may be this machine itself. The other machines still reveal themselves, because their haproxy and
etcd keep connecting to the lost control plane's address. A certificate from the same CA is the proof.
A dedicated load balancer has none, but it can run only after it has joined a control plane at this address.
A cluster whose machines are all switched off leaves no such evidence, so old user data needs an override.
"""

from __future__ import annotations

import contextlib
import datetime
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor

from kubeboot.base import clocks, errors, timeouts, unknown
from kubeboot.base.paths import PKI_DIR
from kubeboot.cluster.options import InitOptions
from kubeboot.components.kubelet import serving
from kubeboot.components.node import first_boot
from kubeboot.config import endpoint
from kubeboot.config.spec import ClusterSpec
from kubeboot.host.local import LocalView
from kubeboot.kube.clients.http import Endpoint, Session
from kubeboot.kube.etcd.etcd_api import PEER_PORT
from kubeboot.pki import addresses, build, pem, profiles
from kubeboot.steps import connections

_LISTEN_SECONDS = 4.0
"""haproxy checks a server that is down twice a second."""
_TIMEOUT = 4.0
"""An unused address in the local network is reported after three seconds."""
_PARALLEL = 32
_USER_DATA_LIFETIME = datetime.timedelta(hours=24)
_AGE_CHECK = "UserDataAge"
"""Only this name waives the age; `all` does not, because existing user data may contain it."""
_REPLACE = (
    "to replace a control plane, run `sudo kubeboot node remove NAME` on another one, and then "
    "`sudo kubeboot join ... --control-plane` here; if none is left, use `kubeboot restore FILE`; "
    "a new cluster needs its own CA, for example from a new run of `kubeboot cloud-init`"
)
_OVERRIDE = (
    f"if this user data has no cluster, add `--ignore-preflight-errors {_AGE_CHECK}` to its line "
    "with `kubeboot init`, and boot a new machine with it"
)


def refuse(options: InitOptions, host: LocalView, address: str) -> None:
    """Raise Occupied if the CA and token were prepared for this run, and a cluster already has that CA.

    A machine that has the ServiceAccount key too is resuming its `init`, or is being prepared for a restore.
    """
    authority = host.read(f"{PKI_DIR}/ca.crt")
    if not (options.token and authority) or host.stat(f"{PKI_DIR}/sa.key"):
        return
    found, hint = _find_evidence(options.spec, host, address, authority), _REPLACE
    if not found and _AGE_CHECK.lower() not in {name.lower() for name in options.ignore_preflight}:
        found, hint = _find_age(host, authority), f"{_REPLACE}; {_OVERRIDE}"
    if found:
        raise errors.Occupied(f"{found}; no second cluster is created", hint=hint, reason="KB_CLUSTER_EXISTS")


def _find_age(host: LocalView, authority: bytes) -> str | None:
    if host.stat(first_boot.DIRECTORY) is None:
        return None
    with contextlib.suppress(ValueError):  # The step that reads the CA reports a damaged one.
        created = pem.certificates(authority)[0].not_valid_before_utc + build.CLOCK_TOLERANCE
        if clocks.utc_now() - created > _USER_DATA_LIFETIME:
            return f"this user data is from {created:%Y-%m-%d %H:%M} UTC, so its cluster may already exist"
    return None


def _find_evidence(spec: ClusterSpec, host: LocalView, address: str, authority: bytes) -> str | None:
    port = spec.api_server.bind_port

    def is_api_server(server: str) -> bool:
        target = Endpoint(f"https://{server}", authority, tls_server_name=profiles.SERVER_NAME)
        answer = connections.read_version(Session(target, host.dial), _TIMEOUT)
        return not isinstance(answer, unknown.Unknown)

    def is_member(caller: str) -> bool:
        servers = (addresses.join(caller, each) for each in (port, spec.load_balancer.port))
        return serving.problem(host, caller, authority) is None or any(map(is_api_server, servers))

    def is_load_balancer(caller: str) -> bool:
        error = connections.dial_error(host, caller, spec.load_balancer.port, _TIMEOUT)
        # haproxy rejects clients while it has no server.
        return error is None or isinstance(error, ConnectionResetError)

    found = _first(is_api_server, _declared_servers(spec, address))
    callers = () if found else host.callers(address, (port, PEER_PORT), timeouts.scaled(_LISTEN_SECONDS))
    if found := found or _first(is_member, callers):
        return f"this cluster already runs at {found}, which has the same CA"
    if spec.load_balancer.mode == "machines" and (found := _first(is_load_balancer, callers)):
        return f"the load balancer at {found} already expects a control plane at this address"
    return None


def _declared_servers(spec: ClusterSpec, address: str) -> Iterable[str]:
    yield endpoint.control_plane_endpoint(spec, address)
    virtual_ip = spec.load_balancer.virtual_ip
    for name in (*spec.api_server.cert_sans, *(virtual_ip.peers if virtual_ip else ())):
        if not name.startswith("*"):
            yield addresses.join(name, spec.api_server.bind_port)


def _first(matches: Callable[[str], bool], candidates: Iterable[str]) -> str | None:
    with ThreadPoolExecutor(_PARALLEL) as pool:
        return next(filter(None, pool.map(lambda each: each if matches(each) else None, candidates)), None)
