"""Reads and writes backup files."""
