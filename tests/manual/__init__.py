"""Runs the examples of the README and the manual. docs/testing.md describes their format."""
