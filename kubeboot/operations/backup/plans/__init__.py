"""The plans of a restore and of its drill."""
