"""What a command does around each machine that it disrupts, so that applications keep running."""
