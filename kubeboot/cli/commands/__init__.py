"""The commands. Each parses its options, loads the configuration, calls an action and prints the result."""
