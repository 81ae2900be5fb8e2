"""The static pods of the API server, the controller manager and the scheduler."""
