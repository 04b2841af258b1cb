"""Decide when to write a micro-batch, commit it to the lake, and publish it. Start with `lake_writer.py`."""
