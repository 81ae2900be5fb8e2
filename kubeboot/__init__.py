"""Provision and bootstrap highly available Kubernetes clusters."""

__version__ = "1.4.0"
