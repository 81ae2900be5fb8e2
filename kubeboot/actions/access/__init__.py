"""Personal kubeconfigs."""
