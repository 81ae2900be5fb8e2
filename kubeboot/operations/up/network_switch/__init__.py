"""The part of `up` that switches the pod network of a running cluster between VXLAN and WireGuard."""
