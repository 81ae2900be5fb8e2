"""What a machine needs before it is set up or updated: its settings, its address, preflight and packages."""
