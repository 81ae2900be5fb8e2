"""Code that all fleet commands share: the run, its stages, tasks, health checks and results."""
