"""The parts of `lasting_rate.py`."""
