"""Calls that come from a gateway: who takes them, and what the agent answers of itself."""
