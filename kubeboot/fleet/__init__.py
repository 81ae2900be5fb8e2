"""What all commands over SSH share: access to the machines, discovery of their cluster, and runs of plans."""
