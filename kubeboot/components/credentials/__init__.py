"""Certificates, kubeconfigs and bootstrap tokens, and their renewal."""
