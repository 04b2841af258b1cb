"""Inspect a query's text before it runs. Nothing here reads a table."""
