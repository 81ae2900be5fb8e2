"""`networking.blockMetadata`: decides on which Nodes pods are kept from the metadata service.

If the setting is absent, these are the machines that boot from kubeboot's user data, and those whose user
data has the CA key or a valid token. Other machines stay open, because pods may use their credentials.
"""

from __future__ import annotations

from collections.abc import Iterable, Set

from kubeboot.base import clocks
from kubeboot.base.paths import PKI_DIR
from kubeboot.base.unknown import Unknown
from kubeboot.components.kubelet import kubeconfig as kubelet_kubeconfig
from kubeboot.components.network import metadata_block
from kubeboot.components.network.metadata_block import UNIT_FILE, EnsureBlocked
from kubeboot.components.node import first_boot, user_data_copies
from kubeboot.config.node import NodeSettings
from kubeboot.config.spec import ClusterSpec
from kubeboot.engine.step import Check, Drift, Ok, Step, StepRef, Undecided, View
from kubeboot.engine.values import Values
from kubeboot.kube.bootstrap import bootstrap_tokens, discovery
from kubeboot.kube.clients.api import if_permitted
from kubeboot.pki import kubeconfig
from kubeboot.pki.tokens import BootstrapToken
from kubeboot.steps import objects

STEP_ID = "node/metadata"
_TITLE = "Keep pods from the metadata service"
_AUTHORITY = f"{PKI_DIR}/ca.crt"


def machine_steps(spec: ClusterSpec, node: NodeSettings) -> tuple[Step, ...]:
    """Return the step that precedes the kubelet."""
    setting = spec.networking.block_metadata
    if not node.is_node:
        return ()
    if setting is False:
        return (metadata_block.RemoveBlock(id=STEP_ID, title="Open the metadata service", on=node.name),)
    kind = EnsureBlocked if setting else KeepBlocked
    return (kind(id=STEP_ID, title=_TITLE, on=node.name, blocked=metadata_block.addresses(spec)),)


def node_steps(spec: ClusterSpec, node: NodeSettings, after: Iterable[StepRef] = ()) -> tuple[Step, ...]:
    """Return the step that compares the user data with the cluster. `after`: the steps that create tokens."""
    if spec.networking.block_metadata is not None:
        return ()
    step = BlockIfSecret(
        id="node/user-data",
        title="Check the user data for secrets",
        on=node.name,
        after=frozenset({STEP_ID, "node/registered", *after}),
        blocked=metadata_block.addresses(spec),
    )
    return (step,)


class KeepBlocked(EnsureBlocked):
    """The block is intact if the machine has it, or is booting from user data, which may lack it."""

    def check(self, view: View, values: Values) -> Check:
        is_wanted = any(view.host.stats((UNIT_FILE, first_boot.TOKEN)).values())
        return super().check(view, values) if is_wanted else Ok()


class BlockIfSecret(EnsureBlocked):
    """The machine has the block if its user data has the CA key or a valid token."""

    def check(self, view: View, values: Values) -> Check:
        found = view.host.stats(
            (UNIT_FILE, first_boot.TOKEN, first_boot.FINISHED, user_data_copies.DIRECTORY)
        )
        if found[UNIT_FILE] or found[first_boot.TOKEN]:
            return Ok()
        layers = user_data_copies.read(view.host) if found[user_data_copies.DIRECTORY] else ()
        if not layers:
            return _WITHOUT_COPY if found[first_boot.FINISHED] else Ok()
        if user_data_copies.has_key_of(layers, view.host.read(_AUTHORITY)):
            return _block("the CA key", "rotate the CA with `kubeboot certs rotate-ca`")
        tokens = user_data_copies.find_tokens(layers)
        return objects.check_api(view, lambda: _check_tokens(view, tokens)) if tokens else Ok()


_WITHOUT_COPY = Undecided(
    message="pods can read the user data of `kubeboot cloud-init` from the metadata service, and "
    f"{user_data_copies.DIRECTORY} has no copy that shows whether its secrets are still valid",
    hint="set networking.blockMetadata in your Cluster file, and run `kubeboot up` with it: true blocks the "
    "service for the pods of all Nodes, including the instances' credentials, and false leaves it open",
)


def _block(secret: str, advice: str) -> Drift:
    return Drift(
        f"keep pods from the metadata service, because the user data has {secret}",
        warning=f"pods lose the metadata service and the instance's credentials, because the user data has "
        f"{secret}; if a pod may have read it, {advice}",
    )


def _check_tokens(view: View, tokens: Set[BootstrapToken]) -> Check:
    """A worker may not read the tokens, but cluster-info is public, and signed with each valid one."""
    stored = if_permitted(lambda: bootstrap_tokens.list_all(view.api))
    if isinstance(stored, Unknown):
        config = view.host.read(kubelet_kubeconfig.PATH)
        if config is None:
            return Ok()  # Only a dry run gets here before the machine has joined.
        address = kubeconfig.decode(config).server.partition("://")[2]
        is_valid = discovery.is_signed_with_any(address, view.host.read(_AUTHORITY) or b"", tokens)
    else:
        now = clocks.utc_now()
        is_valid = any(each.token in tokens and not (each.expires and each.expires <= now) for each in stored)
    return _block("a valid token", "delete it with `kubeboot token delete ID`") if is_valid else Ok()
