"""Code that all local commands share: this machine's role, credentials, artifacts and journal."""
