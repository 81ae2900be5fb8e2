"""An API server, at the level of HTTP. It authenticates clients and encrypts Secrets, but has no RBAC."""

from __future__ import annotations

import base64
import dataclasses
import functools
import hashlib
import json
import re
import time
from typing import Any
from urllib.parse import parse_qs, parse_qsl, unquote

from kubeboot.components.rotation import service_account_tokens
from kubeboot.config import built_in_kinds
from kubeboot.kube.clients.api import FIELD_MANAGER
from kubeboot.kube.clients.http import Endpoint, Response
from kubeboot.kube.records.addon_records import LABEL
from kubeboot.pki import pem, tokens
from tests.fakes import managed_fields
from tests.fakes.api import copied, merge
from tests.fakes.datacentre import addon_programs, admission, clock, pods, trust, verify_pods, watches
from tests.fakes.datacentre.admission import Status
from tests.fakes.datacentre.programs import Crash, Program, Request, answer, parsed
from tests.fakes.datacentre.store import Entry, Key, Store, name_of, plural

_PATH = re.compile(r"/(?:api/(v1)|apis/([^/]+/[^/]+))(?:/namespaces/([^/]+)(?=/))?/?([^/]*)/?([^/]*)/?(.*)")
_PUBLIC = ("/version", "/api/v1/namespaces/kube-public/configmaps/cluster-info")


class ApiServer(Program):
    def start(self) -> None:
        etcd = ("etcd-cafile", "etcd-certfile")
        self.require_files(
            *etcd, "tls-cert-file", "client-ca-file", "encryption-provider-config", "service-account-key-file"
        )
        address = self.flags.get("bind-address", "")
        self.listens = {("" if address == "0.0.0.0" else address, int(self.flags.get("secure-port", 6443)))}  # noqa: S104
        self.etcd = [Endpoint(url, *map(self.file, etcd)) for url in self.flags["etcd-servers"].split(",")]
        try:
            self.keys = encryption_keys(self.file("encryption-provider-config"))
        except (AttributeError, LookupError, TypeError):
            raise Crash("error while parsing the encryption provider configuration") from None
        public = pem.public_keys(self.file("service-account-key-file"))
        self.key_ids = [tokens.encode(hashlib.sha256(pem.spki(key)).digest()) for key in public]
        self.cached_from = (0, 0)
        """The ID of the Store and its revision with which the watch cache began."""

    def fill_cache(self, store: Store) -> None:
        if self.cached_from[0] != store.id:
            self.cached_from = store.id, store.beat()

    @property
    def store(self) -> Any:
        """The data that this server can read now, or None."""
        return self.machine.centre.remember(self, self._find_store)

    def _find_store(self) -> Store | None:
        return next(
            (each.store for each in map(self.machine.reach, self.etcd) if each and each.is_serving()), None
        )

    def is_ready(self) -> bool:
        return self.store is not None

    def certificate(self, client: Endpoint) -> bytes:
        return self.file("tls-cert-file")

    def accepts(self, client: Endpoint) -> bool:
        if client.certificate:
            return trust.is_trusted(
                client.certificate,
                self.file(
                    "requestheader-client-ca-file"
                    if "X-Remote-User" in dict(client.headers)
                    else "client-ca-file"
                ),
            )
        id, _, secret = client.token.partition(".")
        if known := self.store.get("secrets", f"kube-system/bootstrap-token-{id}"):
            return base64.b64decode(known["data"]["token-secret"]).decode() == secret
        if not client.token or service_account_tokens.key_of(client.token.encode()) not in self.key_ids:
            return False
        claims = tokens.read_jwt_part(client.token.encode(), 1)
        named = claims.get("kubernetes.io", {}).get("serviceaccount")
        account = self.store.get("serviceaccounts", "/".join(claims["sub"].split(":")[2:]))
        return not named or bool(account and account["metadata"]["uid"] == named["uid"])

    def respond(self, request: Request) -> Any:
        """Return a Response, or a Watch."""
        response = self._respond(request)
        if isinstance(response, watches.Watch):
            return response
        return dataclasses.replace(response, date=int(clock.EPOCH + self.machine.centre.now))

    def _respond(self, request: Request) -> Response | watches.Watch:
        path, _, query = request.path.partition("?")
        if path.startswith(("/readyz", "/livez", "/healthz")):
            return (
                Response(200, b"ok") if self.is_ready() else Response(500, b"[-]etcd failed: reason withheld")
            )
        try:
            if not self.is_ready():
                raise Status(500, "etcdserver: request timed out")
            is_anonymous = not (request.client.certificate or request.client.token)
            if not (path in _PUBLIC if is_anonymous else self.accepts(request.client)):
                raise Status(403, "Forbidden") if is_anonymous else Status(401, "Unauthorized")
            return self._route(request, unquote(path), _parameters(query))
        except Status as error:
            code, message, *causes = error.args
            details = {"details": {"causes": causes}} if causes else {}
            return answer({"kind": "Status", "code": code, "message": message, **details}, code)

    def _list(self, selection: watches.Selection) -> Response:
        """Only a list with a version is served from a cache that lags. Others fall back to etcd."""
        store, version = self.store, selection.query.get("resourceVersion")
        table, revision = store.tables[selection.resource], store.revision
        if version:
            if not watches.reaches(self, store, int(version)):
                raise Status(504, f"Timeout: Too large resource version: {version}")
            table = watches.cached_table(self, store, selection.resource)
            revision = watches.cached_revision(self, store)
        return Response(200, selection.page(table, revision, self._decrypted))

    def _route(self, request: Request, path: str, query: dict[str, str]) -> Response | watches.Watch:
        if path == "/version":
            return Response(200, json.dumps({"gitVersion": self.version}).encode())
        if path == "/openid/v1/jwks":
            return answer({"keys": [{"kid": id} for id in self.key_ids]})
        if path == "/apis":
            versions = [{"groupVersion": each} for each in built_in_kinds._KINDS if "/" in each]
            return answer(
                {
                    "groups": [
                        {
                            "name": each["groupVersion"].partition("/")[0],
                            "versions": [each],
                            "preferredVersion": each,
                        }
                        for each in versions
                    ]
                }
            )
        if not (found := _PATH.fullmatch(path)):
            raise Status(404, "not found")
        core, group, namespace, resource, name, action = found.groups("")
        if not resource:
            return _resources(core or group, self.store)
        name = f"{namespace}/{name}" if namespace else name
        if request.method == "GET" and not found[5]:
            selection = watches.Selection(resource, name, query)
            if query.get("watch") in ("true", "1"):
                return watches.Watch(self, selection)
            return self._list(selection)
        if request.method == "DELETE" and not found[5]:
            for each in [each for each in self.store.tables[resource] if each.startswith(name)]:
                self._delete(resource, each, "delete")
            return answer({})
        entry = self._decrypted(self.store.tables[resource].get(name))
        may_create = "apply" in request.content_type or (request.method == "POST" and not action)
        if entry is None and not may_create:
            raise Status(404, f'{resource} "{name}" not found')
        if action == "log":
            return Response(200, b"listening\n")
        if action == "exec":
            command = parse_qs(request.path.partition("?")[2])["command"]
            return Response(
                200, verify_pods.execute(self.machine.centre, self.store, entry.obj, command).encode()
            )
        if action == "token":
            return self._token(name)
        if request.method == "DELETE" or action == "eviction":
            self._delete(resource, name, action or "delete", json.loads(request.body or "{}"))
        elif request.method != "GET":
            if namespace and not self.store.get("namespaces", namespace):
                raise Status(404, f'namespaces "{namespace}" not found')
            if addon_programs.webhook_is_down(self.store, group):
                raise Status(500, 'failed calling webhook "webhook.cert-manager.io": connection refused')
            is_new, entry = entry is None, self._modified(request, resource, entry)
            if is_new and resource == "pods":
                admission.admit(self.store, self.machine.centre.hazards, entry.obj)
            if "dryRun" not in query:
                entry = self.write(resource, entry.obj)
        return Response(200, entry.json)

    def _decrypted(self, entry: Entry | None) -> Any:
        if entry and entry.key and entry.key not in self.keys:
            raise Status(
                500, "Internal error occurred: no matching key was found for the provided transformer"
            )
        return entry

    def _modified(self, request: Request, resource: str, entry: Any) -> Entry:
        if "apply" in request.content_type:
            cache = entry.applied if entry else {}
            if request.body not in cache:
                cache[request.body] = Entry(
                    applied(entry.obj if entry else {"metadata": {}}, _decode(request.body))
                )
            return cache[request.body]
        obj = _decode(request.body)
        if request.method == "POST":
            if "name" not in obj["metadata"]:
                obj["metadata"]["name"] = f"{obj['metadata']['generateName']}{self.store.writes}"
            if self.store.get(resource, name_of(obj)):
                raise Status(409, f'{resource} "{name_of(obj)}" already exists')
            verify_pods.complete(obj, self.flags["service-cluster-ip-range"], self.store.writes)
        elif obj.get("metadata", {}).get("resourceVersion") not in (
            None,
            entry.obj["metadata"]["resourceVersion"],
        ):
            raise Status(409, "the object has been modified")
        return Entry(_patched(entry.obj, obj) if request.method == "PATCH" else obj)

    def write(self, resource: str, obj: dict[str, Any]) -> Entry:
        store, revision = self.store, self.store.revision
        entry = store.put(resource, obj, self.keys[0] if resource == "secrets" else None)
        if store.revision != revision:
            self.machine.centre.changed(store, "write", f"{resource}/{name_of(obj)}")
        return entry

    def _delete(self, resource: str, name: str, verb: str, options: Any = None) -> None:
        store, centre = self.store, self.machine.centre
        obj, options = store.get(resource, name), (options or {}).get("deleteOptions", options or {})
        if verb == "eviction":
            if options.get("preconditions", {}).get("uid") not in (None, obj["metadata"]["uid"]):
                raise Status(409, "the UID in the precondition does not match the UID in record")
            admission.admit_eviction(store, centre.hazards, obj, centre.now)
            centre.disrupt(obj["spec"].get("nodeName", ""), "evict", name)
        if resource == "pods" and options.get("gracePeriodSeconds") != 0:
            pods.terminate(store, obj, centre.now)
        elif resource == "namespaces" and (stale := _stale_discovery(store)):
            meta = {**obj["metadata"], "deletionTimestamp": "2026-11-20T00:00:00Z"}
            store.put(
                resource, {**obj, "metadata": meta, "status": {"phase": "Terminating", "conditions": stale}}
            )
        else:
            store.delete(resource, name)
        centre.count_replicas()
        for kind, table in store.tables.items() if resource == "namespaces" else ():
            for inside in [each for each in table if each.startswith(f"{name}/")]:
                store.delete(kind, inside)
        centre.changed(store, verb, f"{resource}/{name}")

    def _token(self, account: str) -> Response:
        claims = {
            "sub": f"system:serviceaccount:{account.replace('/', ':')}",
            "exp": time.time() + 86400 * 365,
            "kubernetes.io": {
                "serviceaccount": {"uid": self.store.get("serviceaccounts", account)["metadata"]["uid"]}
            },
        }
        parts = (tokens.encode(json.dumps(each).encode()) for each in ({"kid": self.key_ids[0]}, claims, ""))
        return answer({"status": {"token": ".".join(parts)}})


def encryption_keys(config: bytes) -> list[Key | None]:
    """Return the keys of an EncryptionConfiguration. The first one encrypts; None is plain text."""
    providers = parsed(config)["resources"][0]["providers"] if config else [{"identity": {}}]
    return [
        key and (provider, key["name"], key["secret"])
        for each in providers
        for provider, settings in each.items()
        for key in settings.get("keys", [None])
    ]


@functools.lru_cache(1024)
def _parameters(query: str) -> dict[str, str]:
    return dict(parse_qsl(query))


def _resources(version: str, store: Store) -> Response:
    namespaced, shared = (kinds.split() for kinds in built_in_kinds._KINDS.get(version, ("", "")))
    for spec in (each["spec"] for each in store.list("customresourcedefinitions")):
        if version in (f"{spec['group']}/{each['name']}" for each in spec["versions"]):
            (namespaced if spec["scope"] == "Namespaced" else shared).append(spec["names"]["kind"])
    if not namespaced and not shared:
        raise Status(404, "not found")
    rows = [
        {
            "name": plural(kind),
            "kind": kind,
            "namespaced": kind in namespaced,
            "verbs": ["delete", "get", "list"],
        }
        for kind in (*namespaced, *shared)
    ]
    return answer({"resources": rows})


def _decode(body: bytes) -> dict[str, Any]:
    obj = json.loads(body)
    for name, text in obj.pop("stringData", {}).items():
        obj.setdefault("data", {})[name] = base64.b64encode(text.encode()).decode()
    return obj


def applied(live: dict[str, Any], obj: dict[str, Any], manager: str = FIELD_MANAGER) -> dict[str, Any]:
    """Apply an object. A field that it omits is removed only if nothing but the last apply owned it."""
    entries, paths = live["metadata"].get("managedFields", ()), list(managed_fields._paths(obj))
    others = [each for each in entries if (each["manager"], each.get("operation")) != (manager, "Apply")]
    live = copied(live)
    for path in managed_fields._owned(entries) - managed_fields._owned(others) - set(paths):
        managed_fields._remove(live, path)
    merged = merge(live, obj)
    merged["metadata"]["managedFields"] = [*others, managed_fields._entry(manager, "Apply", paths)]
    return merged


def _patched(live: dict[str, Any], patch: dict[str, Any]) -> dict[str, Any]:
    """Merge a patch. In an addon's object, its fields get a second entry, for the operation Update."""
    merged, meta = merge(live, patch, drop_none=True), patch.get("metadata", {})
    paths = {path for path in managed_fields._paths(patch) if path[0] != "metadata"}
    if LABEL not in live["metadata"].get("labels", {}) or "managedFields" in meta or not paths:
        return merged
    entries = live["metadata"].get("managedFields", ())
    own = [each for each in entries if (each["manager"], each.get("operation")) == (FIELD_MANAGER, "Update")]
    entry = managed_fields._entry(FIELD_MANAGER, "Update", sorted(paths | managed_fields._owned(own)))
    return merge(merged, {"metadata": {"managedFields": [*(e for e in entries if e not in own), entry]}})


def _stale_discovery(store: Store) -> list[dict[str, str]]:
    """Return the condition with which the namespace controller reports an unavailable aggregated API."""
    return [
        {
            "type": "NamespaceDeletionDiscoveryFailure",
            "status": "True",
            "message": f"Discovery failed for some groups, 1 failing: {name_of(service)}: stale GroupVersion",
        }
        for service in store.list("apiservices")
        if any(each["status"] == "False" for each in service.get("status", {}).get("conditions", ()))
    ]
