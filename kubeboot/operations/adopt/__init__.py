"""`kubeboot adopt`: takes over a cluster that was created by kubeadm."""
