"""`kubeboot preflight`, `init` and `join` on this machine."""
