"""What each command can change. During a dry run, a command runs only if it previews or changes nothing."""

from __future__ import annotations

import enum
from collections.abc import Mapping


class Effect(enum.Enum):
    """The most that a command can change, apart from its log and the host keys that the user accepts."""

    CLUSTER = "a cluster or its machines"
    SESSION = "whatever the user runs, copies or opens"
    FILES = "local files or a registry"
    NOTHING = "nothing"


_COMMANDS = {
    Effect.CLUSTER: (
        "init", "join", "reset", "up", "down", "adopt", "restore", "node remove",
        "upgrade apply", "upgrade abort", "upgrade node", "os upgrade", "os reboot",
        "token create", "token delete", "certs rotate-ca", "certs upload", "certs renew",
        "etcd init", "etcd join", "etcd remove", "etcd snapshot restore", "etcd recover", "etcd set-aside",
        "addon enable", "addon disable", "access issue", "access revoke", "verify",
    ),
    Effect.SESSION: ("exec", "ssh", "cp", "open"),
    Effect.FILES: (
        "backup create", "backup extract", "etcd export", "etcd snapshot save", "kubeconfig", "support",
        "addon import", "artifacts lock", "artifacts pull", "bundle create", "bundle push", "cloud-init",
    ),
    Effect.NOTHING: (
        "plan", "upgrade plan", "status", "doctor", "preflight", "completion", "version",
        "backup show", "backup verify", "token list", "token generate", "certs status",
        "certs certificate-key", "etcd status", "etcd snapshot list", "etcd snapshot status",
        "config print", "config migrate", "config validate", "config schema",
        "addon list", "addon show", "artifacts list", "bundle verify", "bundle show", "access list",
    ),
}  # fmt: skip

PREVIEWS = frozenset({"plan", "upgrade plan"})
"""The commands that show what another one would change."""

THOROUGH = PREVIEWS | {"doctor"}
"""The commands without an effect that examine whole machines, including their keys."""

READ_ONCE = frozenset({"support"})
"""The commands that write a local file, but change no machine and wait for nothing."""

BRIEF = frozenset({"status", "doctor", "etcd status", "support"})
"""The commands that report an outage, and therefore do not wait for its end."""

EFFECTS: Mapping[str, Effect] = {name: effect for effect, names in _COMMANDS.items() for name in names}
"""The effect of each command, by its full name, such as `etcd snapshot save`."""
