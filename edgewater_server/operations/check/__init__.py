"""`edgewater check`: load everything that `up` would load, start nothing, and report all mistakes."""
