"""`kubeboot access`: personal kubeconfigs."""
