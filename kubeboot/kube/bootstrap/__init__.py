"""Admission of machines to a cluster: bootstrap tokens, discovery, uploaded certificates and RBAC."""
