"""Replay dead letters. `decode` converts them to rows, and `replay` commits those rows.

The command is in `stream_jobs/cli/dead_letters.py`.
"""
