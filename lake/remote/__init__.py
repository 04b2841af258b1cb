"""Read a lake on another machine, as Arrow over its console's HTTPS. `messages.py` describes the protocol."""
