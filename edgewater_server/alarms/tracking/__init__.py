"""Keep the open and recent alarms, and decide who gets and sees each. Start with `tracker.py`."""
