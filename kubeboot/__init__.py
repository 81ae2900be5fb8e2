"""Provision and bootstrap highly available Kubernetes clusters."""

__version__ = "1.1.0"
