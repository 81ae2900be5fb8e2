"""`kubeboot reset`, `node remove` and `down`, and the removal of machines for `up`."""
