"""The sources of binaries and images: downloads, registries, lock files, directories and bundles."""
