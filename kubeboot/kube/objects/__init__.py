"""Helpers that read and interpret particular kinds of API objects."""
