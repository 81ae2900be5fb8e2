"""The commands. Each parses options, loads the configuration, runs an operation and prints its result."""
