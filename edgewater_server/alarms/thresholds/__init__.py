"""Evaluate the rules that compare a value with a limit. Start with `rules.py`."""
