"""`kubeboot backup create` and `kubeboot restore`, on this machine or over SSH."""
