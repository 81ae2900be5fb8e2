"""Objects and files that belong to the cluster as a whole: built-in addons, ConfigMaps and RBAC."""
