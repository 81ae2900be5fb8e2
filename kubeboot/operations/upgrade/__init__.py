"""`kubeboot upgrade plan`, `apply`, `abort` and `node`: change the Kubernetes version of a cluster."""
