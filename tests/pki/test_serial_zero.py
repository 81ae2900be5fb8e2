"""A CA with the serial number 0, as kubeadm created them until 2023."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

CREATE = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -set_serial 0 -subj /CN=ca"
READ = """import sys
from kubeboot.pki import pem
print(pem.certificates(sys.stdin.buffer.read())[0].serial_number)
"""


@pytest.mark.needs("openssl")
def test_a_ca_with_serial_number_0_is_read_without_a_warning(tmp_path: Path) -> None:
    """The check runs in a separate process, because pytest replaces the warning filters."""
    made = subprocess.run((*CREATE.split(), "-keyout", tmp_path / "key"), capture_output=True, check=True)
    read = subprocess.run((sys.executable, "-c", READ), input=made.stdout, capture_output=True, check=True)
    assert (read.stdout, read.stderr) == (b"0\n", b"")
