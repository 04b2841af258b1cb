"""Turn the records of a micro-batch into the rows of each table. Start with `micro_batch.py`."""
