"""How apt, dnf and zypper list and install updates. `host/os_updates.py` runs these scripts."""
