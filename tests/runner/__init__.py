"""`tests/run`: `options` reads the command line, `phases` selects the tests, and `__main__` runs them."""

import os
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]
WORKERS = min((os.cpu_count() or 1) + 1, 6)
"""One more than there are cores, because some tests wait. Each creates its own simulated clusters."""
