"""The container runtime: kubeboot's containerd, an adopted containerd, or an external runtime."""
