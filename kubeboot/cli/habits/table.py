"""The commands and flags of other tools that kubeboot does not define, and how it responds to each."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping

from kubeboot.cli.advice import HOST_FIELDS


@dataclasses.dataclass(frozen=True)
class Alias:
    """Use kubeboot's spelling, `to`. A command that lacks the flag `requires` only gets it as a hint."""

    to: str
    requires: str = ""


@dataclasses.dataclass(frozen=True)
class Refuse:
    """Fail with the equivalent, or with the reason why there is none.

    A flag is accepted if its value is in `harmless`, which matches kubeboot's behaviour.
    """

    hint: str
    harmless: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class Ignore:
    """Accept a flag that has no effect, with a warning unless its value is in `harmless`."""

    reason: str
    harmless: tuple[str, ...] = ()


@dataclasses.dataclass(frozen=True)
class Flags:
    """Flags with a common response. `names` is separated by spaces, and `=` marks a flag with a value.

    `scope` lists kubeboot's commands or groups, or an option that the command must have. By default, the
    response applies to all commands. A command's own options always take precedence.
    """

    names: str
    response: Alias | Refuse | Ignore
    scope: tuple[str, ...] = ()


KUBEADM_GROUPS = ("certs", "completion", "config", "init", "join", "reset", "token", "upgrade", "version")
"""The commands that also take kubeadm's notation for values, such as `-v 5` and `--dry-run=true`."""
UNSET_IF_EMPTY = ("init --token", "init --certificate-key", "join --certificate-key")
TEMPLATE_FORMATS = ("yaml", "kyaml", "go-template", "template", "jsonpath")
"""The prefixes of kubeadm's other values for --output."""

_RESUMES = "phases do not run separately; run {} again, which does only what is missing"

KUBEADM_COMMANDS: Mapping[str, Alias | Refuse] = {
    "certs check-expiration": Alias("certs status"),
    "certs generate-csr": Refuse(
        "kubeboot writes no signing requests; if the CA keys are stored elsewhere, use "
        "`kubeboot certs renew --ca-keys DIR`"
    ),
    "config images": Refuse("use `kubeboot artifacts list --images` or `kubeboot artifacts pull`"),
    "config images list": Alias("artifacts list --images"),
    "config images pull": Alias("artifacts pull"),
    "config print init-defaults": Alias("config print --defaults"),
    "config print join-defaults": Refuse(
        "a machine gets its settings from the cluster; use `kubeboot token create --print-join-command`"
    ),
    "config print reset-defaults": Refuse("a reset takes no file; see `kubeboot reset --help`"),
    "config print upgrade-defaults": Refuse("an upgrade takes flags; see `kubeboot upgrade apply --help`"),
    "init phase": Refuse(_RESUMES.format("`kubeboot init`")),
    "init phase bootstrap-token": Refuse("use `kubeboot token create`"),
    "init phase certs": Refuse(
        "`kubeboot init` creates missing certificates, and `kubeboot certs renew` replaces existing ones; "
        "to add a name, run `kubeboot init --apiserver-cert-extra-sans NAMES` with all extra names"
    ),
    "init phase preflight": Alias("preflight"),
    "init phase show-join-command": Refuse("use `kubeboot token create --print-join-command`"),
    "init phase upload-certs": Alias("certs upload", requires="--upload-certs"),
    "join phase": Refuse(_RESUMES.format("`kubeboot join`")),
    "join phase preflight": Refuse("add --dry-run to the complete `kubeboot join` command"),
    "kubeconfig user": Refuse(
        "run `kubeboot access issue NAME --role ROLE`, whose kubeconfig can be revoked"
    ),
    "reset phase": Refuse("a reset cannot be partial; `kubeboot reset --dry-run` shows what it removes"),
    "reset phase remove-etcd-member": Refuse(
        "a member leaves together with its Node; preview this with `kubeboot node remove NAME --dry-run`"
    ),
    "upgrade apply phase": Refuse(_RESUMES.format("`kubeboot upgrade apply VERSION`")),
    "upgrade apply phase preflight": Refuse("use `kubeboot upgrade plan`"),
    "upgrade diff": Refuse("`kubeboot upgrade plan` shows what an upgrade changes"),
    "upgrade node phase": Refuse(_RESUMES.format("`kubeboot upgrade node`")),
    "upgrade node phase preflight": Refuse("use `kubeboot upgrade node --dry-run`"),
}
"""The longest matching entry applies, so `init phase` covers all phases without an entry."""

_LOCAL = ("certs status", "certs renew")
_ADMIN = ("/etc/kubernetes/admin.conf",)
_OFF, _ON = ("false",), ("true",)

KUBEADM_FLAGS = (
    Flags("--rootfs=", Refuse("kubeboot manages systemd units, so run it on the machine itself", ("", "/"))),
    Flags("--vmodule=", Refuse("the log has no levels for single files; -vv prints all of it")),
    Flags(
        "--cert-dir=",
        Refuse(
            "certificates are always in /etc/kubernetes/pki",
            ("", "/etc/kubernetes/pki", "/etc/kubernetes/pki/"),
        ),
        ("init", "reset", "certs"),
    ),
    Flags("--feature-gates=", Ignore("the images do not depend on it", ("",)), ("artifacts",)),
    Flags(
        "--skip-token-print --skip-certificate-key-print",
        Refuse("secrets are printed only on standard output, so append `> /dev/null`", _OFF),
        ("init", "certs upload"),
    ),
    Flags("--discovery-token= --tls-bootstrap-token=", Alias("--token"), ("join",)),
    Flags(
        "--discovery-file= --discovery-token-unsafe-skip-ca-verification",
        Refuse(
            "the cluster is always verified by its CA hash; use `kubeboot token create --print-join-command`",
            ("", "false"),
        ),
        ("join",),
    ),
    Flags(
        "--apiserver-bind-port=",
        Ignore("all API servers of a cluster have the same port", ("0", "6443")),
        ("join",),
    ),
    Flags("--cri-socket=", Ignore("kubeboot has recorded this machine's container runtime"), ("reset",)),
    Flags("--cleanup-tmp-dir", Ignore("kubeboot does not use /etc/kubernetes/tmp"), ("reset",)),
    Flags(
        "--skip-phases=",
        Refuse("this command cannot be partial; --dry-run shows its steps", ("",)),
        ("reset", "upgrade"),
    ),
    Flags(
        "--config=",
        Refuse(
            "this command resets only this machine; `kubeboot down --config FILE --dry-run` "
            "previews the removal of a whole cluster"
        ),
        ("reset",),
    ),
    Flags(
        "--config=",
        Refuse("pass the token's fields as --ttl, --usages, --groups and --description"),
        ("token create",),
    ),
    Flags(
        "--config=", Ignore("this command uses the certificates on this machine"), (*_LOCAL, "certs upload")
    ),
    Flags(
        "--kubeconfig=",
        Ignore("this command works on local files", _ADMIN),
        (*_LOCAL, "config", "artifacts", "token generate"),
    ),
    Flags(
        "--kubeconfig=",
        Refuse("this command uses the credentials on the machines; omit the flag", _ADMIN),
        ("reset", "upgrade"),
    ),
    Flags(
        "--cri-socket=",
        Ignore("images go to kubeboot's cache, from which it imports them"),
        ("artifacts pull",),
    ),
    Flags("--image-repository=", Ignore("the checks pull no images"), ("preflight",)),
    Flags("--old-config=", Alias("--config"), ("config migrate",)),
    Flags(
        "--new-config=",
        Refuse("use `kubeboot config migrate OLD > NEW`, with two different files", ("",)),
        ("config migrate",),
    ),
    Flags(
        "--allow-deprecated-api --allow-experimental-api",
        Ignore("kubeboot always reads v1beta3 and v1beta4"),
        ("config",),
    ),
    Flags(
        "--component-configs=",
        Ignore("the sections kubelet and kubeProxy hold only your own settings"),
        ("config print",),
    ),
    Flags(
        "--allow-missing-template-keys --show-managed-fields",
        Ignore("the output has neither templates nor managed fields"),
        ("certs status", "artifacts list", "token list", "upgrade plan"),
    ),
    Flags(
        "--allow-experimental-upgrades --allow-release-candidate-upgrades",
        Refuse("omit the flag, and name the version; a supported release candidate needs no flag", _OFF),
        ("upgrade",),
    ),
    Flags(
        "--certificate-renewal",
        Ignore("a timer renews the certificates; `kubeboot certs renew` does so now"),
        ("upgrade",),
    ),
    Flags(
        "--etcd-upgrade",
        Refuse("etcd always gets the version that belongs to the Kubernetes release", _ON),
        ("upgrade",),
    ),
    Flags(
        "-f --force",
        Refuse(
            "an upgrade needs no confirmation; to override a check, use --ignore-preflight-errors NAME", _OFF
        ),
        ("upgrade apply",),
    ),
    Flags(
        "--patches=",
        Refuse(
            "an upgrade keeps the cluster's patches; to change them, set patches.directory and run "
            "`kubeboot up --config FILE`",
            ("",),
        ),
        ("upgrade",),
    ),
    Flags(
        "--print-config",
        Refuse(
            "`kubeboot config print FILE` prints a file's settings, and `kubeboot upgrade plan` the changes",
            _OFF,
        ),
        ("upgrade",),
    ),
)

_UP = Refuse("`kubeboot up --config FILE` creates or updates a cluster; add --dry-run for a preview")
_DOWN = Refuse(
    "preview the removal of a cluster with `kubeboot down --config FILE --dry-run`, or that of one Node with "
    "`kubeboot node remove NAME --dry-run`"
)

OTHER_COMMANDS: Mapping[str, Refuse] = {
    **dict.fromkeys(("apply", "create", "deploy", "install", "scale", "node add"), _UP),
    **dict.fromkeys(("delete", "destroy", "remove", "teardown", "uninstall", "node delete"), _DOWN),
    **dict.fromkeys(("check", "diff"), Refuse("`kubeboot plan --config FILE` shows the pending changes")),
    **dict.fromkeys(("get", "nodes", "node list", "config status"), Refuse("use `kubeboot status`")),
    **dict.fromkeys(("config init", "config create"), Refuse("use `kubeboot config print --defaults`")),
    "config edit": Refuse("edit the Cluster file, then run `kubeboot up --config FILE`"),
    "config view": Refuse("use `kubeboot config print FILE`"),
    "etcd backup": Refuse("use `kubeboot etcd snapshot save FILE`"),
    "etcd restore": Refuse("preview it with `kubeboot etcd snapshot restore FILE --dry-run`"),
    "certs rotate": Refuse("`kubeboot certs renew` replaces this machine's certificates, and keeps the CA"),
    "alpha": Refuse("omit `alpha`, as in current versions of kubeadm"),
    "ping": Refuse("use `kubeboot exec --config FILE -- true`"),
}

_FLEET = ("--inventory",)
_LOGIN = "set ssh.{} for the host in the Cluster file, or {} in the inventory"

OTHER_FLAGS = (
    Flags(
        "-c= -i= --inventory=",
        Refuse("this command resets only this machine; `kubeboot down --help` shows how to remove a cluster"),
        ("reset",),
    ),
    Flags(
        "-i= --inventory= --k0s --controller-count= --key-path= -u= --user=",
        Refuse("this command sets up only this machine; `kubeboot up --help` shows how to set up others"),
        ("init",),
    ),
    Flags("-c=", Refuse("use --config FILE"), ("--config",)),
    Flags("-c= --config=", Refuse("use `kubeboot backup create FILE --config CLUSTER_FILE`"), ("backup",)),
    Flags("-f=", Refuse("pass a Cluster file with --config FILE"), ("up", "plan", "down", "init")),
    Flags("--force --auto-approve", Refuse("--yes skips the confirmation"), ("up", "down")),
    Flags("-d --trace", Refuse("-vv prints the log")),
    Flags("--kubeconfig-out=", Refuse("afterwards, run `kubeboot kubeconfig --config FILE > OUT`"), ("up",)),
    Flags(
        "--restore-from=",
        Refuse("preview it with `kubeboot restore BACKUP --config FILE --dry-run`"),
        ("up",),
    ),
    Flags("--no-wait", Refuse("kubeboot always waits, because later steps need the earlier ones"), ("up",)),
    Flags(
        "--no-drain",
        Refuse("upgrades are separate; use `kubeboot upgrade apply VERSION --no-drain`"),
        ("up",),
    ),
    Flags(
        "--feature-gates=",
        Refuse("set feature-gates in a component's extraArgs in the Cluster file"),
        ("--config",),
    ),
    Flags("--short", Refuse("use `kubeboot version -o short`"), ("version",)),
    Flags("--address=", Refuse("use --server URL"), ("kubeconfig",)),
    Flags("-C --check", Refuse("use --dry-run"), ("--dry-run",)),
    Flags("-D --diff", Refuse("use --dry-run -v"), ("--skip-phases",)),
    Flags("-l=", Refuse("use --limit"), ("--limit",)),
    Flags(
        "-u= --user=",
        Refuse(f"write USER@ADDRESS, or {_LOGIN.format('user', 'ansible_user')}"),
        ("up", "plan"),
    ),
    Flags("--inventory-file=", Refuse("use --inventory"), _FLEET),
    Flags("-u= --user=", Refuse(_LOGIN.format("user", "ansible_user")), _FLEET),
    Flags(
        "--private-key= --key-file= --ssh-key=",
        Refuse(f"load the key with ssh-add, or {_LOGIN.format('keyFile', 'ansible_ssh_private_key_file')}"),
        _FLEET,
    ),
    Flags(
        "--ssh-common-args= --ssh-extra-args=",
        Refuse(_LOGIN.format("options", "ansible_ssh_common_args")),
        _FLEET,
    ),
    Flags("-k --ask-pass", Refuse("set ansible_password in the inventory"), _FLEET),
    Flags("-b --become", Refuse("use --sudo"), ("--sudo",)),
    Flags("-b --become --become-user=", Refuse("omit it; kubeboot becomes root by itself"), _FLEET),
    Flags("--become-method=", Refuse("set ansible_become_method in the inventory"), _FLEET),
    Flags("--ask-become-pass", Refuse("use -K or --ask-sudo-password"), _FLEET),
    Flags(
        "-J --ask-vault-pass --vault-password-file=",
        Refuse("set the environment variable ANSIBLE_VAULT_PASSWORD_FILE"),
        _FLEET,
    ),
    Flags("-e= --extra-vars=", Refuse("put variables in group_vars, or settings in a --config file"), _FLEET),
    Flags(
        "-t= --tags= --skip-tags=",
        Refuse("only steps with changes run; to omit some, use --skip-phases"),
        ("--skip-phases",),
    ),
    Flags("--forks= --concurrency=", Refuse("use --max-unavailable"), ("--max-unavailable",)),
    Flags("--forks= --concurrency=", Refuse("omit it; kubeboot works on the machines in parallel"), _FLEET),
    Flags("--list-hosts --list-tasks --syntax-check", Refuse("use `kubeboot plan --config FILE`"), _FLEET),
    Flags("-m= -a=", Refuse("use `kubeboot exec --config FILE -- COMMAND`"), ("exec",)),
)

ARGUMENTS = {
    r"init \S+@\S+|init [0-9.]{7,}": Refuse(
        "use `kubeboot up --control-plane USER@ADDRESS --worker USER@ADDRESS`"
    ),
    r"(init|down) \S+\.ya?ml": Refuse("pass a Cluster file with --config; kubeboot needs no playbook"),
    r"upgrade v?1\.[0-9.]+": Refuse(
        "use `kubeboot upgrade plan VERSION`, then `kubeboot upgrade apply VERSION`"
    ),
}
"""Patterns for a command's name followed by an argument that it does not take."""

COMMANDS: Mapping[str, Alias | Refuse] = {**KUBEADM_COMMANDS, **OTHER_COMMANDS}
FLAGS = (*KUBEADM_FLAGS, *OTHER_FLAGS)
"""The first matching entry applies."""

_FLEET_COMMANDS = ("up", "plan", "adopt")
FIELD_HINTS = {
    **dict.fromkeys((*_FLEET_COMMANDS, "preflight"), "set {} in a Cluster file, and pass it with --config"),
    "join": "{} is a setting of the cluster, which a joining machine inherits",
}
"""The responses of other commands to a flag with which `init` sets a field."""


def field_hint(command: str, flag: str, field: str) -> str:
    """Return how to set a field with a command that has no flag for it."""
    return FIELD_HINTS[command].format(HOST_FIELDS.get(flag, field))
