"""Complete backups: the files that they hold, their archive, and the steps of a restore."""
