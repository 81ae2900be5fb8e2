"""`kubeboot reset` and `node remove`."""
