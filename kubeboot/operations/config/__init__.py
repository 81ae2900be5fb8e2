"""The `kubeboot config` commands that need more than `config/`: `validate`, and `print --running`."""
