"""The containerd of an adopted machine, which the first upgrade to another minor version replaces."""
