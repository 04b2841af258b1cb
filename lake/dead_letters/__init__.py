"""Search, display and discard dead letters: messages that could not be written, stored with the reason.

The commands are in `lake/cli/dead_letters.py`.
"""
