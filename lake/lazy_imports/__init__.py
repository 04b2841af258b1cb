"""Defer the imports of large libraries, so that commands start quickly."""
