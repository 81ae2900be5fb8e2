"""Repairs a cluster after the IP addresses of its machines have changed."""
