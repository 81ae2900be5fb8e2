"""The steps that only a Kubernetes upgrade needs."""
