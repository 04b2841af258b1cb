"""The commands for jobs, mappings, shards and dead letters, and those that run a bridge or a worker."""
