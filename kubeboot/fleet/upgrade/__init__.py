"""`kubeboot upgrade plan`, `apply` and `abort`: change the Kubernetes version of a cluster."""
