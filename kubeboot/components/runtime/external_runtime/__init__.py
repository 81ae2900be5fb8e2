"""Steps for a machine with a user-managed container runtime, which kubeboot uses but does not change."""
