"""`kubeboot up` and `plan`: create a cluster, and bring its machines to their described state."""
