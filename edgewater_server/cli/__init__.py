"""The commands that run and examine whole deployments."""
