"""Provision and bootstrap highly available Kubernetes clusters."""

__version__ = "1.3.0"
