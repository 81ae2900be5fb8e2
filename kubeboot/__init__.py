"""Provision and bootstrap highly available Kubernetes clusters."""

__version__ = "2.0.0"
