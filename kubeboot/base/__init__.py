"""What every layer may use: errors, waits, limits, text and files. Nothing here knows a cluster."""
