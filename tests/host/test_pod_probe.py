"""The pod probe sends its DNS query as one datagram, whatever bytes it has and whichever dd is installed."""

from __future__ import annotations

import os
import re
import shutil
import socket
import subprocess
from importlib import resources
from pathlib import Path

import pytest

from kubeboot.kube.clients import dns

pytestmark = pytest.mark.needs("linux", "bash")

LINE_BUFFERED_DD = '#!/bin/sh\n{dd} "$@" | sed -u ""\n'
"""Like the dd of rust-coreutils before 2026, it ends a write at a newline."""


@pytest.mark.parametrize("domain", ["cluster.local", "production.kubernetes", "a" * 63 + ".example"])
def test_the_query_is_one_datagram(domain: str, tmp_path: Path) -> None:
    query = dns.encode_question(f"kubernetes.default.svc.{domain}", 1)
    (tmp_path / "dd").write_text(LINE_BUFFERED_DD.format(dd=shutil.which("dd")))
    (tmp_path / "dd").chmod(0o755)
    script = resources.files("kubeboot.host").joinpath("pod_probe.sh").read_text()
    (ask,) = re.findall(r"(?ms)^ask\(\).*?^}", script)
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        server.settimeout(10)
        ask = ask.replace("/53", f"/{server.getsockname()[1]}")
        with subprocess.Popen(
            ("bash", "-c", f'in_pod() {{ timeout 10 bash --norc -c "$@"; }}\n{ask}\nask 127.0.0.1'),
            env={
                "PATH": f"{tmp_path}:{os.environ['PATH']}",
                "LC_ALL": "C",
                "query": "".join(f"\\x{byte:02x}" for byte in query),
            },
            stdout=subprocess.PIPE,
        ) as probe:
            received, client = server.recvfrom(512)
            server.sendto(b"\0\n\xff", client)
            assert (received, probe.communicate()[0]) == (query, b"dns 127.0.0.1 AAr/\n")


def test_only_the_owner_can_open_the_lock(tmp_path: Path) -> None:
    (tmp_path / "subnet.env").write_text("FLANNEL_MTU=1450\n")
    script = resources.files("kubeboot.host").joinpath("pod_probe.sh").read_text()
    script = script.replace("/run/flannel", str(tmp_path)).replace("/var/lib/cni", str(tmp_path))
    script = script.replace('attach probe "$pod"', "exec stat -L -c %a /proc/$$/fd/9")
    command = ("bash", "-c", script, "probe", "plugin", "{}", "", "1")
    assert subprocess.check_output(command, umask=0) == b"600\n"
