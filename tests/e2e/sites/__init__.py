"""Stand-ins for the release sites and registries that kubeboot downloads from."""
