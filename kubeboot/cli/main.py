"""The console script. It hides secrets from the process list before any slow import."""

from __future__ import annotations

import gc
import os
import signal
import sys

from kubeboot.cli import hide_arguments


def run() -> None:
    """Run this process's command line."""
    hide_arguments.blank()
    gc.set_threshold(300_000, 10, 10)  # hardly anything becomes garbage: collecting takes 0.2 s
    os.environ.setdefault("PYDANTIC_DISABLE_PLUGINS", "1")  # it would search all installed packages
    from kubeboot.cli import lazy_dataclasses, lazy_imports

    lazy_dataclasses.enable()
    lazy_imports.enable()
    from kubeboot.base import installation, system
    from kubeboot.cli import app, runtime

    installation.hold_if_long()
    sys.setswitchinterval(0.001)  # each SSH packet waits this long for a thread that computes
    system.raise_open_file_limit()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # A cancelled job ends with a result too.
    code = app.main(sys.argv[1:], runtime.Runtime())
    gc.freeze()  # a last collection at exit would take up to 0.2 s
    sys.exit(code)
