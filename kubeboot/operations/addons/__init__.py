"""`kubeboot addon` and `open`."""
