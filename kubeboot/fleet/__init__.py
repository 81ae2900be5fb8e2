"""Connects to machines, locally or over SSH, locks them, and runs plans on them."""
