"""Ansible's programs on this workstation. They may use a different Python than kubeboot does."""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path

from kubeboot.base import errors, programs
from kubeboot.base.quoting import arg
from kubeboot.inventory import ansible_limits

INVENTORY = "ansible-inventory"
ENVIRONMENT = {
    # Ansible does not start with a locale that is not UTF-8, or not installed.
    "LC_ALL": "C.UTF-8" if sys.platform == "linux" else "en_US.UTF-8",
    # Python's warnings about Ansible's own code would be shown as the cause of an error.
    "PYTHONWARNINGS": "ignore",
}
_PACKAGE_MANAGERS = ("apt-get", "dnf", "zypper")


def search_path() -> str:
    """Return PATH with the directory of this Python added, so that its environment need not be activated.

    Only a virtual environment comes first: /usr/bin must not hide an Ansible that the user has installed.
    """
    own, path = str(Path(sys.executable).parent), os.environ.get("PATH", os.defpath)
    return os.pathsep.join(filter(None, (own, path) if _in_virtual_environment() else (path, own)))


def require_ansible(what: str, instead: str) -> str:
    """Return the path of `ansible-inventory`. Raise ConfigInvalid (KB_ANSIBLE) if it is not installed."""
    program = shutil.which(INVENTORY, path=search_path())
    if program is None:
        path = "sudo's PATH" if "SUDO_USER" in os.environ else "the PATH"
        raise _error(f"{what} needs ansible-core, but `{INVENTORY}` is not on {path}", f", or {instead}")
    return program


def beside(program: str, name: str) -> str:
    """Find another program of the same installation. Raise ConfigInvalid (KB_ANSIBLE) if it is missing."""
    directories = (Path(program).resolve().parent, Path(program).parent)
    found = shutil.which(name, path=os.pathsep.join((*map(str, directories), search_path())))
    if found is None:
        raise _error(f"`{name}` is needed to evaluate variables, but is not next to {program} or on the PATH")
    return found


def require_working(program: str) -> None:
    """Diagnose a failure: raise ConfigInvalid (KB_ANSIBLE) if the program also fails without an inventory."""
    try:
        env = {**os.environ, **ENVIRONMENT}
        result = programs.run(program, (program, "--version"), ansible_limits.MAX_SECONDS, env=env)
    except programs.Stopped as error:
        raise _error(str(error)) from None
    except OSError as error:
        gone = isinstance(error, FileNotFoundError)
        reason = (
            "the interpreter in its first line does not exist" if gone else (error.strerror or "").lower()
        )
        raise _error(f"{program} cannot be started: {reason}") from None
    if result.returncode != 0:
        last = result.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        raise errors.ConfigInvalid(
            f"{program} does not work",
            hint=f"repair Ansible's installation until `{arg(program, own=True)} --version` succeeds",
            reason="KB_ANSIBLE",
            output=last,
        )


def _error(message: str, alternative: str = "") -> errors.ConfigInvalid:
    manager = next(filter(shutil.which, _PACKAGE_MANAGERS), None)
    command = f"sudo {arg(manager)} install ansible-core" if manager else "pipx install ansible-core"
    extra = " (or install kubeboot[ansible] in this virtual environment)" if _in_virtual_environment() else ""
    return errors.ConfigInvalid(message, hint=f"run `{command}`{extra}{alternative}", reason="KB_ANSIBLE")


def _in_virtual_environment() -> bool:
    return sys.prefix != sys.base_prefix
