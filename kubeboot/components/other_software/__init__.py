"""Finds what other software currently owns or uses on a machine, so that a reset leaves it in place."""
