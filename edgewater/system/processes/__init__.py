"""A process and its surroundings: memory, threads, signals, its user and its container."""
