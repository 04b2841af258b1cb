"""Turn the values that a function returns into batches of typed rows. `edge_agent/testing.py` uses this too."""
