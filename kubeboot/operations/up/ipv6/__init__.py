"""The part of `up` that adds IPv6 to a running IPv4 cluster."""
