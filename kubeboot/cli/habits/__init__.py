"""Command lines that users bring from kubeadm, k0sctl and Ansible."""
