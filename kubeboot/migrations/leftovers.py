"""What a reset must also remove from a machine that has not been migrated."""

FIRST_START_TABLE = "kubeboot-first-start"
"""An interrupted `init` of version 1.2 leaves this nftables table."""
