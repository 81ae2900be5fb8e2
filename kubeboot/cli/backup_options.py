"""The passphrases and keys with which backups are encrypted and decrypted."""

from __future__ import annotations

import functools
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

import click

from kubeboot.base import errors
from kubeboot.base.quoting import arg
from kubeboot.cli import options, prompt, secret_options
from kubeboot.cli.runtime import Runtime

if TYPE_CHECKING:
    from kubeboot.operations.backup.backup_file import Credentials

_VARIABLE = "KUBEBOOT_PASSPHRASE"

passphrase_option = click.option(
    "--passphrase-file",
    metavar="FILE",
    help=f"read the passphrase from the first line of this file (- for stdin), or set {_VARIABLE}",
)
ca_keys_option = click.option(
    "--ca-keys", metavar="DIR", help="read the CA keys that the backup lacks from this directory"
)
_identity_option = click.option(
    "--identity", multiple=True, metavar="FILE", help="decrypt with this age or SSH private key; repeatable"
)


decryption_options = options.combine(passphrase_option, _identity_option)
"""The options of every command that reads a backup."""


def _read_passphrase_file(path: str) -> str:
    """Return the first line. A file that may have encrypted a backup with another passphrase is refused."""
    import json

    from kubeboot.base import user_files

    with secret_options.reading(path, "--passphrase-file"):
        data = user_files.read_argument(path, secret_options.MAX_FILE_BYTES)
        text = user_files.decode(data)
    if (encoding := json.detect_encoding(data).upper()) not in ("UTF-8", "UTF-8-SIG", "UTF-16"):
        name, file = encoding.replace("-LE", "LE").replace("-BE", "BE"), arg(path, own=True)
        mark, misread = r"printf '\357\273\277'", "UTF-16" if name == "UTF-32" else "UTF-8"
        raise errors.UsageProblem(
            f"--passphrase-file {path} looks like {name}, whose zero bytes may be part of the passphrase of"
            " an existing backup",
            hint=f"convert it with `iconv -f {arg(name)} -t UTF-8 {file} > NEW`; "
            "to open a backup that was created"
            f" with this file, keep the zero bytes: `({mark}; iconv -f {misread} -t UTF-8 {file}) > NEW`",
        )
    # PowerShell adds its own byte order mark to a text that already has one.
    return text.removeprefix("\ufeff").partition("\n")[0].removesuffix("\r")


def read_passphrase(runtime: Runtime, params: Mapping[str, Any]) -> str:
    """Return the passphrase from the file or the environment, if any. No child process inherits it."""
    path, passphrase = params["passphrase_file"], runtime.environ.pop(_VARIABLE, "")
    others = (*params.get("identity", ()), *params.get("recipients_file", ()))
    secret_options.require_one_stdin_reader(path, params.get("config", ()), *others)
    if path is not None:
        passphrase = _read_passphrase_file(path)
        if not passphrase:
            raise errors.UsageProblem(
                f"the first line of --passphrase-file {path} is empty", hint="put the passphrase on that line"
            )
    runtime.redactor.add_secret(passphrase)
    return passphrase


def _ask(runtime: Runtime, question: str, alternative: str = "") -> str:
    hint = f"pass --passphrase-file FILE, or set {_VARIABLE}{alternative}"
    if not prompt.is_interactive(runtime):
        raise errors.UsageProblem(f"{question} is required, but there is no terminal to prompt on", hint=hint)
    answer = prompt.ask_hidden(runtime, question)
    if not answer:
        raise errors.UsageProblem("the passphrase is empty", hint=f"enter a passphrase, or {hint}")
    runtime.redactor.add_secret(answer)
    return answer


def ask_new_passphrase(runtime: Runtime) -> str:
    """Prompt for a new passphrase twice, because a typing error would make the backup useless."""
    answer = _ask(runtime, "a passphrase for the backup", "; or encrypt to a public key with --recipient")
    if _ask(runtime, "the same passphrase again") != answer:
        raise errors.UsageProblem("the two passphrases do not match", hint="run the same command again")
    return answer


def read_recipients(params: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the public keys from --recipient and --recipients-file.

    Errors never quote a key, because the user may have passed a private key by mistake.
    """
    from kubeboot.pki import age

    keys = [("a value of --recipient", key.strip()) for key in params["recipient"]]
    for path in params["recipients_file"]:
        lines = age.key_lines(secret_options.read_text(path, "--recipients-file"))
        if not lines:
            raise errors.UsageProblem(
                f"--recipients-file {path} is empty, or contains only comments",
                hint="put one age or SSH public key on each line",
            )
        keys += [(f"key {number} in {path}", line) for number, line in enumerate(lines, 1)]
    for origin, key in keys:
        if problem := age.check_recipient(key):
            raise errors.UsageProblem(
                f"{origin} {problem}", hint="`age-keygen -y FILE` prints the public key of an identity"
            )
    return tuple(key for _, key in keys)


def read_credentials(runtime: Runtime, params: Mapping[str, Any]) -> Credentials:
    """Return the credentials for decryption. With --identity, the passphrase unlocks the SSH key."""
    from kubeboot.operations.backup.backup_file import Credentials
    from kubeboot.pki import age

    given = read_passphrase(runtime, params)

    unlocked: list[str] = []

    def passphrase_of(path: str) -> str:
        unlocked.append(path)
        return given or _ask(runtime, f"the passphrase of {path}")

    identities: list[age.Identity] = []
    for path in params["identity"]:
        try:
            identities += age.parse_identities(
                secret_options.read_text(path, "--identity"), functools.partial(passphrase_of, path)
            )
        except age.WrongKey as error:
            raise errors.KubebootError(
                f"--identity {path} cannot be used: {error}",
                hint="specify a private key file that was created by age-keygen or ssh-keygen",
                reason="KB_BACKUP_KEY",
            ) from None
    return Credentials(
        tuple(identities),
        functools.partial(passphrase_of, params["file"]),
        "" if unlocked else given,
        runtime.warn,
    )
