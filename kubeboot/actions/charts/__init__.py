"""Imports a Helm chart as an addon."""
