"""Generic steps for files, units, packages, API objects and waits. `components/` builds on them."""
