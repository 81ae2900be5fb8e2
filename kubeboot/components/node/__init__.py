"""A machine as a Node: kernel settings, registration, pools, drain and removal."""
