"""Records that kubeboot stores in the cluster: addons, and changes that are in progress."""
