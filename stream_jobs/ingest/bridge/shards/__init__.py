"""The logic behind the `edgewater shards` commands in `stream_jobs/cli/shards.py`.

`current_placement.py` reads where the shards are, `load_sampling.py` measures their load, and `rebalance_plan.py`
decides where they should go. A command only writes a new shard table; the bridges then move the shards.
"""
