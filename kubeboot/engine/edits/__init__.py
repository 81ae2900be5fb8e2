"""Ensures that no manual edit to the files and API objects that kubeboot writes is lost silently."""
