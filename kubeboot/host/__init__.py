"""Access to a machine, local or over SSH: reads (HostView) and changes (HostTarget)."""
