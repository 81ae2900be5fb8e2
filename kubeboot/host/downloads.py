"""Files that a machine downloads and verifies itself: the request, its script, and the script's output."""

from __future__ import annotations

import dataclasses
import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Literal, cast, get_args

from kubeboot.base.answer_limits import Lines
from kubeboot.host import containerd, packages
from kubeboot.host.command import Command
from kubeboot.host.commands import sh

DIRECTORY = "/var/lib/kubeboot/fetched"
"""Downloads stay here until they are installed. A reset removes it with the journal's directory."""
_SHA256 = re.compile("[0-9a-f]{64}")
_REFUSAL = re.compile(r"(error:?|HTTP/\S+) 4(?!08|25|29)\d\d\b", re.IGNORECASE)
"""How curl and wget report a status that does not change by itself."""
_MAX_SIZE = 1 << 30
"""The limit in bytes for a file whose size is unknown."""

Cause = Literal["no-client", "machine", "silent", "request", "content"]
"""Neither curl nor wget; another problem of the machine; a stall; a failed request; or wrong bytes."""


@dataclasses.dataclass(frozen=True)
class File:
    """A file to download. `size` is 0 if it is unknown."""

    url: str
    sha256: str
    size: int = 0


@dataclasses.dataclass(frozen=True)
class Patience:
    """A download is abandoned once it has received fewer than `size` bytes in so many `seconds`."""

    seconds: int
    size: int


@dataclasses.dataclass(frozen=True)
class Request:
    """Files for one folder. With `members`, they are archives, and only these members are kept.

    Without a `folder`, nothing is kept, and the checksums and sizes of the members are reported.
    """

    folder: str
    files: tuple[File, ...]
    members: tuple[str, ...]
    patience: Patience
    proxy: Mapping[str, str] = dataclasses.field(repr=False)
    """The proxy variables for a machine that has none of its own."""


@dataclasses.dataclass(frozen=True)
class Failure:
    """Why a download failed. `url` is empty if the site is not the cause."""

    cause: Cause
    why: str
    url: str = ""

    @property
    def is_temporary(self) -> bool:
        """Whether the same request may succeed soon."""
        return self.cause == "silent" or (self.cause == "request" and not _REFUSAL.search(self.why))


OnProgress = Callable[[int, int], None]
"""Receives the bytes so far, and the total or 0."""
Members = Mapping[str, tuple[str, int]]
"""The checksum and size of each reported member."""
Download = Callable[[Request, OnProgress], Failure | Members]


@dataclasses.dataclass(frozen=True)
class Downloadable:
    """Content that a remote machine gets from `obtain`, which may make it download; others iterate."""

    obtain: Callable[[Download], Iterable[bytes]]
    stream: Callable[[], Iterable[bytes]]

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.stream())


def resolve(chunks: Iterable[bytes], download: Download) -> Iterable[bytes]:
    """Return the content for a machine that can download."""
    return chunks.obtain(download) if isinstance(chunks, Downloadable) else chunks


def path(folder: str, name: str) -> str:
    """Return where a request leaves the file with this checksum, or the member with this name."""
    return f"{DIRECTORY}/{folder}/{posixpath.basename(name)}"


_SCRIPT = """\
folder=$1 layers=$2 seconds=$3 least=$4 members=$5 sum=- before=0 keeps=$1
shift 5
fail() {
    echo "failed $1 $sum $2"
    [ -z "$folder" ] || rm -rf -- "$folder"
    exit 0
}
has() { command -v "$1" >/dev/null; }
checksum() { # FILE: openssl takes a fifth of the time
    found=$(openssl dgst -sha256 -r <"$1" 2>/dev/null || sha256sum <"$1") && echo "${found%% *}"
}
intact() { [ -f "$sum" ] && [ "$(checksum "$sum")" = "$sum" ]; }
get() {
    if has curl; then exec curl -fsSLgv --proto-redir =http,https -- "$url"; fi
    exec wget -S -t 1 $(wget --no-hsts --version >/dev/null 2>&1 && echo --no-hsts) -O - -- "$url"
}
watch() { # PID: report its progress; end it if it stalls, if it sends too much, or if nobody listens
    trap '' PIPE
    mark=0 waited=0
    while sleep 1 >/dev/null 2>&1; do
        size=$(stat -c %s "$sum") waited=$((waited + 1))
        length=$(sed -n 's/^[< ] [Cc]ontent-[Ll]ength: *\\([0-9]*\\).*/\\1/p' log | tail -n 1)
        echo "received $((before + size)) ${length:-0}" && [ "$size" -le "$most" ] || break
        [ "$((size - mark))" -lt "$least" ] || mark=$size waited=0
        [ "$waited" -lt "$seconds" ] || { : >stalled; break; }
    done
    kill "$1"
}
download() {
    rm -f -- "$sum" stalled error
    {
        get 2>log 3>&- &
        client=$!
        watch "$client" >&3 3>&- &
        wait "$client" || echo "status $?" >error
        kill "$!"
    } 2>/dev/null 9<&- | cat >"$sum" || fail machine "it cannot write to ${folder%/*}"
    intact && return
    [ ! -e stalled ] || [ -s "$sum" ] || fail silent "no response for $seconds s"
    [ ! -e stalled ] || fail silent "the download stalled for $seconds s"
    [ -e error ] && [ "$(stat -c %s "$sum")" -le "$most" ] || fail content "the checksum is wrong"
    complaints='^(status|curl:|wget:|  HTTP/... [45]|[^*<> ].*(failed:|closed|error)|No data|[0-9: -]*ERROR)'
    fail request "$(grep -ahE "$complaints" error log | tail -n 1)"
}
unpack() { # in one pass; tar reports an error because only one spelling of each name exists
    mkdir -p unpacked
    tar -xf "$sum" -C unpacked -- $members $(printf './%s ' $members) 2>log
    ! grep -qE 'Cannot write|Wrote only|No space' log || fail machine "it cannot write to ${folder%/*}"
    rm -f -- "$sum"
}
has curl || has wget || fail no-client "neither curl nor wget is installed"
for tool in ${members:+tar gzip}; do has "$tool" || fail machine "$tool is not installed"; done
umask 077
if [ "$keeps" ]; then
    find "${folder%/*}" -mindepth 1 -maxdepth 1 -mtime +0 -exec rm -rf -- {} + 2>/dev/null
else
    folder=$(mktemp -d /var/tmp/kubeboot-XXXXXXXX) || fail machine "it cannot write to /var/tmp"
    trap 'rm -rf -- "$folder"' EXIT
    trap 'exit 1' HUP INT TERM PIPE
fi
until [ "$folder" -ef "/proc/$$/fd/9" ]; do # the process of a lost connection may use it, or remove it
    mkdir -p -- "$folder" && cd "$folder" && exec 9<. && flock 9 || exit
done
exec 3>&1
while [ $# -gt 0 ]; do
    url=$1 sum=$2 most=$3
    shift 3
    [ ! -f "$layers/$sum" ] || ln -f -- "$layers/$sum" "$sum" 2>/dev/null
    intact || download
    before=$((before + $(stat -c %s "$sum")))
    echo "received $before $before"
    [ -z "$members" ] || unpack
done
for member in $members; do
    mv -f -- "unpacked/$member" . || fail machine "tar cannot extract $member"
    [ "$keeps" ] || echo "member $(checksum "${member##*/}") $(stat -c %s "${member##*/}") $member"
done
rm -rf unpacked log stalled error
"""
"""FOLDER LAYERS SECONDS BYTES MEMBERS (URL SHA256 MAX_SIZE)...: LAYERS has the blobs that containerd stores.

Prints lines `received BYTES LENGTH` and `member SHA256 SIZE NAME`, and at most one `failed CAUSE SHA256 WHY`.
"""


def command(request: Request) -> Command:
    """Return the command, whose input is `packages.proxy_input`."""
    files = (word for each in request.files for word in (each.url, each.sha256, str(each.size or _MAX_SIZE)))
    limits = (str(request.patience.seconds), str(request.patience.size))
    folder = request.folder and f"{DIRECTORY}/{request.folder}"
    arguments = (folder, containerd.LAYERS, *limits, " ".join(request.members))
    return Command(sh("download", packages.PROXY_ENVIRONMENT + _SCRIPT, *arguments, *files), deadline=3600.0)


class Output:
    """Parses the command's output as it arrives."""

    def __init__(self, request: Request, on_progress: OnProgress) -> None:
        self._urls = {each.sha256: each.url for each in request.files}
        self._total = sum(each.size for each in request.files)
        self._on_progress = on_progress
        self._lines = Lines(1 << 20)
        self.members: dict[str, tuple[str, int]] = {}
        self.failure: Failure | None = None

    def feed(self, data: bytes) -> None:
        """Report the progress in this part of the output, or record the failure."""
        for line in self._lines.feed(data):
            match line.decode(errors="replace").split(" ", 3):
                case ["received", done, length] if done.isdecimal() and length.isdecimal():
                    self._on_progress(int(done), self._total or int(length))
                case ["member", sha256, size, name] if _SHA256.fullmatch(sha256) and size.isdecimal():
                    self.members[name] = (sha256, int(size))
                case ["failed", cause, sha256, why] if cause in get_args(Cause):
                    url = "" if cause == "machine" else self._urls.get(sha256, "")
                    self.failure = Failure(cast(Cause, cause), why.strip().rstrip("."), url)
                case _:
                    pass
