"""The protections that a restore keeps (`revocations.py`), and those that it undoes (`table.py`)."""
