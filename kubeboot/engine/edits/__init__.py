"""Manual edits of the files and API objects that kubeboot writes: none is lost silently."""
