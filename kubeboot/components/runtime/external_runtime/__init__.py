"""Steps for a machine whose container runtime belongs to its owner: kubeboot only uses it."""
