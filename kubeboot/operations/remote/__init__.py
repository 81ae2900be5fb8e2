"""`kubeboot exec`, `ssh` and `cp`: the user's own commands and files on the machines."""
