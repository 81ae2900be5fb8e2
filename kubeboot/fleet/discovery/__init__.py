"""Finds out what the machines of an inventory and their cluster already have."""
