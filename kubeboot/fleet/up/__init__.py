"""`kubeboot up`, `plan` and `down`: create, update and remove the machines of an inventory."""
