"""A machine as a Node: kernel settings, registration, drain, OS updates and removal."""
