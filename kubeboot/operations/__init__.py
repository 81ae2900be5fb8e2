"""One package for each command, with the half that runs on a machine and the half that runs over SSH."""
