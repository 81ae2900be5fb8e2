"""The console script. It hides secrets from the process list before any slow import."""

from __future__ import annotations

import gc
import signal
import sys

from kubeboot.cli import hide_arguments


def run() -> None:
    """Run this process's command line."""
    hide_arguments.blank()
    gc.set_threshold(50_000, 20, 20)  # hardly anything becomes garbage: collecting takes 0.2 s
    from kubeboot.cli import lazy_dataclasses

    lazy_dataclasses.enable()
    from kubeboot import system
    from kubeboot.cli import app, runtime

    system.raise_open_file_limit()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # A cancelled job ends with a result too.
    code = app.main(sys.argv[1:], runtime.Runtime())
    gc.freeze()  # a last collection at exit would take up to 0.2 s
    sys.exit(code)
