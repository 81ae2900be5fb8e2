"""The command line of `tests/run`."""

from __future__ import annotations

import argparse
import dataclasses
import re
from collections.abc import Sequence
from pathlib import Path

from tests.runner import TOP

SUITES = {
    "fast": "linters, type checks and the quick tests without machines",
    "core": "also the core journeys and most long tests without machines; about four hours",
    "all": "all journeys and all long tests without machines",
    "chaos": "exhaustive kills, power losses and malformed input; several hours",
    "vm": "clusters on Vagrant's libvirt VMs, and on amd64 and emulated arm64 VMs of QEMU",
    "upstream": "a cluster from upstream's own files and images; needs internet access",
}
WITH_JOURNEYS = ("default", "core", "all")
_DESCRIPTION = """Run the linters, the tests without machines, and the default journeys on real clusters.
Paths, -k and -m narrow the run, and skip the linters. Other options are passed to pytest."""
_EXCLUSIONS = ("--ignore", "--deselect")


@dataclasses.dataclass(frozen=True)
class Options:
    """What to run. `paths` are relative to the checkout, and may end in `::TEST`."""

    suite: str
    shard: tuple[int, int] | None
    changed: str | None
    labs: int
    stand_ins: bool
    only_list: bool
    keyword: str
    marks: str
    paths: tuple[str, ...]
    for_pytest: tuple[str, ...]

    @property
    def is_narrowed(self) -> bool:
        return bool(self.keyword or self.marks or self.paths)


def parse(argv: Sequence[str]) -> Options:
    parser = _parser()
    known, others = parser.parse_known_args(argv)
    if known.stand_ins and known.suite != "upstream":
        parser.error("--stand-ins needs --upstream")
    if known.suite not in WITH_JOURNEYS and (known.shard or known.changed is not None):
        parser.error(f"--shard and --changed select journeys, which --{known.suite} does not run")
    paths, for_pytest = [], []
    for previous, word in zip(("", *others), others, strict=False):
        if previous not in _EXCLUSIONS and (path := _test_path(word)):
            paths.append(path)
        elif (
            word.startswith("-")
            or (previous.startswith("-") and not word.endswith(".py"))
            or _test_path(word)
        ):
            for_pytest.append(word)
        else:
            parser.error(f"{word} is not a file or directory in tests/")
    return Options(**vars(known), paths=tuple(paths), for_pytest=tuple(for_pytest))


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        "tests/run", "%(prog)s [OPTION ...] [PATH ...]", _DESCRIPTION, allow_abbrev=False
    )
    suites, add = parser.add_mutually_exclusive_group(), parser.add_argument
    for name, text in SUITES.items():
        suites.add_argument(f"--{name}", dest="suite", action="store_const", const=name, help=text)
    parser.set_defaults(suite="default")
    add("--stand-ins", action="store_true", help="with --upstream, use imitations of the download sites")
    add("--shard", type=_shard, metavar="K/N", help="run the Kth of N parts of similar duration")
    changed = "run the journeys that cover the changes since COMMIT (default: origin/main)"
    add("--changed", nargs="?", const="", metavar="COMMIT", help=changed)
    add("--labs", type=int, default=1, metavar="N", help="run N journeys at once; each needs two cores")
    add("--list", dest="only_list", action="store_true", help="show what would run")
    add("-k", dest="keyword", default="", metavar="EXPRESSION", help="select tests by name")
    add("-m", dest="marks", default="", metavar="EXPRESSION", help="select tests by mark")
    return parser


def _shard(text: str) -> tuple[int, int]:
    found = re.fullmatch(r"(\d{1,3})/(\d{1,3})", text)
    if not found or not 1 <= int(found[1]) <= int(found[2]):
        raise argparse.ArgumentTypeError(f"{text} is invalid; use K/N with 1 <= K <= N < 1000, such as 2/8")
    return int(found[1]), int(found[2])


def _test_path(word: str) -> str | None:
    """Return the test path that `word` names, relative to the current directory or to the checkout."""
    name, separator, test = word.partition("::")
    for path in (Path(name).resolve(), (TOP / name).resolve()):
        if path.is_relative_to(TOP / "tests") and path.exists():
            return f"{path.relative_to(TOP)}{separator}{test}"
    return None
