"""`kubeboot kubeconfig`: an administrator's access to a cluster."""
