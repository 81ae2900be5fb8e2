"""Rules for addons: their names, options and dependencies."""

from __future__ import annotations

from collections.abc import Iterator

from kubeboot.config import addons, endpoint, syntax
from kubeboot.config.addon_addresses import GATEWAY, GATEWAY_PORTS, METALLB, parse_range, uses_node_addresses
from kubeboot.config.addon_stores import ALLOWED, STORES
from kubeboot.config.network_traits import TRAITS
from kubeboot.config.problems import Problem, did_you_mean
from kubeboot.config.spec import ClusterSpec
from kubeboot.pki import addresses


def _templates(spec: ClusterSpec) -> Iterator[Problem]:
    directory = spec.addon_templates.directory
    if directory is not None and (wrong := syntax.check_absolute_path(directory)):
        yield Problem(("addonTemplates", "directory"), f"`{directory}` {wrong}")
    for name, files in spec.addon_templates.inline.items():
        path = ("addonTemplates", "inline", name)
        if name in addons.shipped():
            yield Problem(path, f"`{name}` is the name of a built-in addon", "give your addon another name")
            continue
        try:
            addons.parse(name, files)
        except ValueError as error:
            yield Problem(path, str(error))


def _enabled(spec: ClusterSpec) -> Iterator[Problem]:
    known = addons.available(spec) if spec.addons else {}
    for name, given in spec.addons.items():
        path = ("addons", name)
        if name == spec.networking.traits.addon:  # It has its own rules.
            continue
        if name not in known:
            own = spec.addon_templates  # a directory is read later, and its errors are reported then
            if addons.is_enabled(spec, name) and own.directory is None and name not in own.inline:
                hint = "`kubeboot addon list` shows all addons; add your own with addonTemplates.directory"
                hint = addons.core_component_hint(name) or did_you_mean(name, list(known)) or hint
                is_network = any(traits.addon == name for traits in TRAITS.values())
                related = (("networking", "podNetwork"),) if is_network else ()
                yield Problem(path, "there is no such addon", hint, related_paths=related)
            continue
        if given.get(addons.ENABLED) is False:
            if not addons.is_managed(spec, name):
                message = "is handed over, so kubeboot does not remove it"
                yield Problem(path, message, addons.removal_hint(name))
            continue
        for option, message in known[name].option_problems(given):
            yield Problem((*path, option), message)
        for needed in known[name].needs(given):
            if not addons.is_enabled(spec, needed) and needed != spec.networking.traits.addon:
                yield Problem(path, f"needs the addon `{needed}`", f"add `{needed}: {{}}` to addons")


def _node_addresses(spec: ClusterSpec) -> Iterator[Problem]:
    if not addons.is_enabled(spec, GATEWAY) or not uses_node_addresses(spec.addons[GATEWAY]):
        return
    path, alternative = ("addons", GATEWAY, "nodeAddresses"), "use the addon `metallb` or a load balancer"
    if not spec.networking.kube_proxy:
        message = "needs the kube-proxy that kubeboot manages, but " + (
            "this cluster's pod network replaces it"
            if spec.networking.traits.replaces_kube_proxy
            else "networking.kubeProxy is false; a proxy that uses IPVS would disconnect the Nodes from each"
            " other"
        )
        yield Problem(path, message, alternative)
    ports = {"apiServer.bindPort": spec.api_server.bind_port}
    if endpoint.runs_haproxy(spec, "control_plane"):
        ports["loadBalancer.port"] = spec.load_balancer.port
    for setting, port in ports.items():
        if port in GATEWAY_PORTS:
            yield Problem(path, f"would take port {port} away from the API ({setting})", alternative)


def _public_addresses(spec: ClusterSpec) -> Iterator[Problem]:
    given = spec.addons.get(GATEWAY, {}).get("publicAddresses")
    path = ("addons", GATEWAY, "publicAddresses")
    for text in map(str, given if isinstance(given, list) else ()):
        ip = syntax.parse_ip(text)
        if ip is None or not syntax.is_reachable(ip):
            yield Problem(path, f"`{text}` is not an IP address that clients can reach")
        elif spec.control_plane_endpoint in {addresses.join(text, port) for port in GATEWAY_PORTS}:
            yield Problem(path, f"`{text}` would take the port of controlPlaneEndpoint away from the API")


def _pool(spec: ClusterSpec) -> Iterator[Problem]:
    given = spec.addons[METALLB].get("addresses") if addons.is_enabled(spec, METALLB) else None
    for text in map(str, given if isinstance(given, list) else ()):
        if parse_range(text) is None:
            fix = "write it like 10.0.0.200-10.0.0.220 or 10.0.0.192/28"
            yield Problem(("addons", METALLB, "addresses"), f"`{text}` is not a range of addresses", fix)


def _stores(spec: ClusterSpec) -> Iterator[Problem]:
    for name in (each for each in STORES if addons.is_enabled(spec, each)):
        given = spec.addons[name]
        for text in map(str, given[ALLOWED] if isinstance(given.get(ALLOWED), list) else ()):
            if wrong := syntax.check_label(text):
                yield Problem(("addons", name, ALLOWED), f"`{text}` {wrong}")


def _issuer_names(spec: ClusterSpec) -> Iterator[Problem]:
    given = spec.addons["cert-manager"].get("names") if addons.is_enabled(spec, "cert-manager") else None
    for name in given if isinstance(given, list) else ():
        if not isinstance(name, str):
            yield Problem(("addons", "cert-manager", "names"), f"`{name}` must be a string")


ADDON_RULES = (_templates, _enabled, _node_addresses, _public_addresses, _pool, _stores, _issuer_names)
