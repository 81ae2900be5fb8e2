"""The protections that a restore undoes, and the commands that reinstate them; see `table.py`."""
