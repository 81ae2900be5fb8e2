"""Discovers the current state of an inventory's machines and of their cluster."""
