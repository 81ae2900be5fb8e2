"""The settings that ssh's configuration has for a destination, from `ssh -G`; without ssh, from paramiko.

ssh is run once for all destinations that its files do not name, and once for each other one.
"""

from __future__ import annotations

import dataclasses
import fnmatch
import functools
import getpass
import importlib
import os
import pwd
import re
import shlex
import shutil
import socket
import subprocess
import threading
from collections.abc import Iterable, Mapping
from pathlib import Path

import paramiko

from kubeboot.base import errors

Options = tuple[tuple[str, str], ...]
"""Names and values of ssh_config options."""
Values = Mapping[str, tuple[str, ...]]
"""Keywords in lower case, each with its values."""

PORT = 22
SSH_TIMEOUT = 60.0
"""Seconds for `ssh -G`: a `Match exec` may run anything."""
_ANY_DESTINATION = "any-destination.invalid"
_INDEPENDENT = ("user", "port")
"""Options that differ between machines, and do not change any other."""
_DYNAMIC = re.compile(
    r"^\s*(?:match\b(?!\s+all\s*$)|canonicalizehostname\b|(?:include|userknownhostsfile|identityagent)\b.*%)",
    re.I | re.M,
)
"""Lines whose effect depends on more than Host patterns."""
_BLOCK = re.compile(r"^\s*(?:host|match)(?:\s*=\s*|\s+)(.*)$", re.I | re.M)
_FILE_READ = re.compile(r"^debug1: Reading configuration data (.+?)\r?$", re.M)
_FILE_LISTS = ("userknownhostsfile", "globalknownhostsfile")
_CONNECTION_OPTIONS = (
    *(
        "hostname",
        "user",
        "port",
        "proxyjump",
        "proxycommand",
        "addressfamily",
        "bindaddress",
        "hostkeyalias",
    ),
    *("identityfile", "certificatefile", "identityagent", "identitiesonly", "stricthostkeychecking"),
    *("revokedhostkeys", "knownhostscommand"),
)
_TOKEN = re.compile(r"%(.)|\$\{(\w+)\}")
_FILES = ("~/.ssh/config", "/etc/ssh/ssh_config")
_KEYS = tuple(f"~/.ssh/id_{kind}" for kind in ("rsa", "ecdsa", "ecdsa_sk", "ed25519", "ed25519_sk"))
_DEFAULTS: Values = {
    "identityfile": _KEYS,
    "globalknownhostsfile": ("/etc/ssh/ssh_known_hosts /etc/ssh/ssh_known_hosts2",),
    "userknownhostsfile": ("~/.ssh/known_hosts ~/.ssh/known_hosts2",),
}


@dataclasses.dataclass(frozen=True)
class Source:
    """Where settings come from: `options` first, then a `text` or a `file`, else the user's own files."""

    options: Options = ()
    file: str | None = None
    text: str | None = None

    def with_options(self, *options: tuple[str, object]) -> Source:
        """With more options, which take precedence over the existing ones; empty ones are left out."""
        new_options = tuple((name, str(value)) for name, value in options if value)
        return dataclasses.replace(self, options=(*new_options, *self.options))


@dataclasses.dataclass(frozen=True)
class Settings:
    """The settings of ssh for one destination, as the user named it."""

    destination: str
    values: Values

    def get(self, keyword: str, default: str = "") -> str:
        """Return an option with one value; the default if it is not set, or `none`."""
        value = self.values.get(keyword, ("",))[0]
        return default if value.lower() in ("", "none") else value

    def get_all(self, keyword: str) -> tuple[str, ...]:
        """Return an option that may have several values, with tokens expanded; empty for `none`."""
        return tuple(self.expand(v) for v in self.values.get(keyword, ()) if v.lower() != "none")

    def get_files(self, keyword: str) -> tuple[Path, ...]:
        """A list of files. ssh prints no quotes: a blank separates two if another path starts after it."""
        text = self.get(keyword)
        names = shlex.split(text) if '"' in text else re.split(r"\s+(?=[/~$%])", text)
        return tuple(Path(self.expand(name)) for name in names if name and name.lower() != "none")

    @property
    def host(self) -> str:
        """The address or name to connect to."""
        return self.get("hostname", self.destination)

    @property
    def port(self) -> int:
        """The port to connect to."""
        return int(self.get("port", str(PORT)))

    @property
    def user(self) -> str:
        """The user who logs in."""
        return self.get("user") or getpass.getuser()

    @property
    def known_hosts_name(self) -> str:
        """Its name in known-hosts files."""
        host = self.host.lower()
        return self.get("hostkeyalias") or (host if self.port == PORT else f"[{host}]:{self.port}")

    def host_block(self) -> str:
        """Return the options for the connection, as lines of a Host block."""
        files = {name: " ".join(f'"{file}"' for file in self.get_files(name)) for name in _FILE_LISTS}
        values = {name: self.values.get(name, ()) for name in _CONNECTION_OPTIONS}
        single = (
            f"  {name} {_quoted(name, value)}\n"
            for name, option_values in values.items()
            for value in option_values
        )
        return "".join((*single, *(f"  {name} {value}\n" for name, value in files.items() if value)))

    def expand(self, text: str) -> str:
        """With the home directory, variables and tokens of ssh_config(5) expanded."""
        return os.path.expanduser(self.expand_command(text, environment=True))  # noqa: PTH111 - `~nobody` is no error

    def expand_command(self, text: str, *, environment: bool = False, **extra_tokens: str) -> str:
        """A command with its tokens expanded; its shell expands variables. `extra_tokens` are added."""
        tokens = {**self._tokens(), **extra_tokens}

        def value(found: re.Match[str]) -> str:
            if found[2]:
                return os.environ.get(found[2], "") if environment else found[0]
            return tokens.get(found[1], found[0])

        return _TOKEN.sub(value, text)

    def _tokens(self) -> Mapping[str, str]:
        local = socket.gethostname()
        return {
            "%": "%",
            "h": self.host,
            "n": self.destination,
            "p": str(self.port),
            "r": self.user,
            "k": self.get("hostkeyalias") or self.destination,
            "u": getpass.getuser(),
            "i": str(os.getuid()),
            "d": str(Path.home()),
            "l": local,
            "L": local.partition(".")[0],
        }


def resolve(source: Source, name: str, address: str | None = None) -> Settings:
    """Return the settings for a machine. As with Ansible, its address is the destination, if it has one.

    Options for its name count too, where the address has none.
    """
    destination = address or name
    independent = {k.lower(): (v,) for k, v in reversed(source.options) if k.lower() in _INDEPENDENT}
    other_options = tuple(option for option in source.options if option[0].lower() not in _INDEPENDENT)
    shared = dataclasses.replace(source, options=other_options)
    with _lock(shared):
        common = _lookup(shared, _ANY_DESTINATION)
    if not common.needs_lookup(destination) and not (address and common.needs_lookup(name)):
        host = common.values.get("hostname", (_ANY_DESTINATION,))[0].replace(
            _ANY_DESTINATION, destination.lower()
        )
        return Settings(destination, {**common.values, **independent, "hostname": (host,)})
    values = _lookup(source, destination).values
    if address and address != name and common.has_pattern_for(name):
        named = _lookup(source.with_options(("HostName", address)), name).values
        specific = {key: value for key, value in values.items() if value != common.values.get(key)}
        values = {**named, **specific}
    return Settings(destination, values)


@dataclasses.dataclass(frozen=True)
class _Lookup:
    """The options for a destination, and the patterns of the configuration's blocks."""

    values: Values
    patterns: tuple[str, ...]
    is_dynamic: bool

    def has_pattern_for(self, name: str) -> bool:
        """Return whether a block other than that for all hosts matches this name."""
        return any(fnmatch.fnmatchcase(name.lower(), pattern) for pattern in self.patterns)

    def needs_lookup(self, name: str) -> bool:
        """Return whether ssh must be run for this name."""
        return self.is_dynamic or self.has_pattern_for(name)


@functools.lru_cache(maxsize=256)
def _lock(source: Source) -> threading.Lock:
    """Held during a lookup, so that other threads find its result in the cache."""
    return threading.Lock()


@functools.lru_cache(maxsize=4096)
def _lookup(source: Source, destination: str) -> _Lookup:
    from_ssh = _run_ssh(source, destination) if _has_ssh() else None
    values, texts = from_ssh or _parse_with_paramiko(source, destination)
    configuration = "\n".join((*texts, *(f"{name} {value}" for name, value in source.options)))
    patterns = {
        word.lower() for block in _BLOCK.findall(configuration) for word in re.split(r"[\s,\"!]+", block)
    }
    return _Lookup(values, tuple(sorted(patterns - {"", "*", "all"})), bool(_DYNAMIC.search(configuration)))


def _has_ssh() -> bool:
    """ssh refuses to run for a user who is not in the user database, as in some containers."""
    try:
        return shutil.which("ssh") is not None and bool(pwd.getpwuid(os.getuid()))
    except KeyError:
        return False


def _run_ssh(source: Source, destination: str) -> tuple[Values, tuple[str, ...]] | None:
    """Return None if the installed ssh is too old for `-G`."""
    home = Path(pwd.getpwuid(os.getuid()).pw_dir)
    file = "/dev/stdin" if source.text is not None else source.file or _config_in_home(home)
    options = [word for name, value in source.options for word in ("-o", f"{name}={_quoted(name, value)}")]
    argv = ("ssh", "-G", "-v", *(("-F", file) if file else ()), *options, "--", destination)
    text = (source.text or "").encode(errors="surrogateescape")
    try:
        result = subprocess.run(argv, input=text, capture_output=True, timeout=SSH_TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        raise _config_error(destination, f"`ssh -G` did not finish within {SSH_TIMEOUT:g} s") from None
    log = result.stderr.decode(errors="surrogateescape")
    if "usage: ssh" in log:
        return None
    if result.returncode != 0:
        lines = [line for line in log.splitlines() if line and not line.startswith(("debug", "OpenSSH_"))]
        raise _config_error(
            destination, next((line for line in lines if "terminal" not in line), "no output")
        )
    values: dict[str, tuple[str, ...]] = {}
    for line in result.stdout.decode(errors="surrogateescape").splitlines():
        keyword, _, value = line.partition(" ")
        values[keyword.lower()] = (*values.get(keyword.lower(), ()), value)
    if Path.home() != home and (known := values.get("userknownhostsfile", ("",))[0]).startswith(
        f"{home}/.ssh/"
    ):
        values["userknownhostsfile"] = (known.replace(f"{home}/.ssh/", f"{Path.home()}/.ssh/"),)
    texts = (_text(Path(path)) for path in _FILE_READ.findall(log) if path != "/dev/stdin")
    return values, (*((source.text,) if source.text else ()), *texts)


def _config_in_home(home: Path) -> str | None:
    """Return the file in $HOME, if that differs from the user database, where ssh looks for it."""
    file = Path(_FILES[0]).expanduser()
    return str(file) if Path.home() != home and file.exists() else None


def _quoted(name: str, value: str) -> str:
    one_path = name.lower() in ("identityfile", "certificatefile", "identityagent", "revokedhostkeys")
    return f'"{value}"' if one_path and " " in value and not value.startswith('"') else value


def _parse_with_paramiko(source: Source, destination: str) -> tuple[Values, tuple[str, ...]]:
    """Without Include and other features that paramiko's parser does not have."""
    files = (source.file,) if source.file else _FILES
    texts = (source.text,) if source.text is not None else tuple(_text(Path(f).expanduser()) for f in files)
    own_options = "".join(f"{name} {value}\n" for name, value in source.options)
    vars(paramiko.config)["invoke"] = importlib.import_module("invoke")  # `Match exec` needs it.
    try:
        config = paramiko.SSHConfig.from_text("\nHost *\n".join((own_options, *texts)))
        options = config.lookup(destination)
    except (paramiko.SSHException, paramiko.ConfigParseError, LookupError, ValueError, ImportError) as error:
        raise _config_error(destination, str(error) or type(error).__name__) from None
    values = {
        key: tuple(value) if isinstance(value, list) else (str(value),) for key, value in options.items()
    }
    return {**_DEFAULTS, **values}, texts


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="surrogateescape", encoding="utf-8")
    except OSError:
        return ""


def _config_error(destination: str, why: str) -> errors.ConfigInvalid:
    return errors.ConfigInvalid(
        f"the SSH configuration for {destination} is not valid: {why}",
        hint="correct the SSH configuration until `ssh -G HOST` prints the settings without an error",
        reason="KB_SSH_CONFIG",
    )


def jump_hosts(settings: Settings) -> Iterable[tuple[str, Options]]:
    """Return the jump hosts on the way to a destination, each with the options that ProxyJump gives it."""
    for hop in filter(None, settings.get("proxyjump").split(",")):
        user, _, address = hop.strip().removeprefix("ssh://").rpartition("@")
        match = re.fullmatch(r"\[(.+)\](?::(\d+))?", address) or re.fullmatch(r"([^:]+):(\d+)", address)
        host, port = match.groups() if match else (address, None)
        yield str(host), tuple((k, v) for k, v in (("User", user), ("Port", port)) if v)
