"""A user's own terminal and file transfers: fabric does them, over the verified connection."""
