"""The steps that only the adoption of a kubeadm cluster needs."""
