"""Collect decoded rows into numbered batches, and append them to the message log in order."""
