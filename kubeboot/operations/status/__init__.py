"""`kubeboot status`."""
