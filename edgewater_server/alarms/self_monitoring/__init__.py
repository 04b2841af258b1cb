"""Raise the alarms about Edgewater itself: the built-in ones, and those of rules with `problems = true`."""
