"""The command line: options, the choice of the cluster, prompts, output and exit codes. Only it prints."""
