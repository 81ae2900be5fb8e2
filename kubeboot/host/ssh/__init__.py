"""Access to a machine over SSH: configuration, login, sessions and commands."""
