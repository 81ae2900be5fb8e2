"""The output of commands: results, events and errors."""
