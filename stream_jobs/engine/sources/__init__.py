"""Let time pass for a job only as far as its Kafka sources have been read."""
