"""The agent's side of the functions' processes: feed, watch, reload and restart them. Start with `supervisor.py`."""
