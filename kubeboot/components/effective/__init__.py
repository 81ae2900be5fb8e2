"""Reads the settings in effect for a component, whichever file, drop-in or variable has set them."""
