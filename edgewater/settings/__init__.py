"""Declare settings, and load them from TOML files, environment variables and flags."""
