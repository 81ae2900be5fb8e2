"""A client of the Container Runtime Interface, for machines with an external container runtime."""
