"""Installs and removes the addons that a cluster's configuration enables. No code is addon-specific."""
