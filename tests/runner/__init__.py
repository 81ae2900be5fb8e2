"""`tests/run`: `options` reads the command line, `phases` selects the tests, and `__main__` runs them."""

from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
