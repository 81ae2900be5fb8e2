"""What other software owns or uses on a machine today, which a reset therefore leaves."""
