"""Access to the machines of an inventory: logins, connections, locks and remote commands."""
