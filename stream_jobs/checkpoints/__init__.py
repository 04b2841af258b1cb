"""Store and restore the deduplication state of each partition in a Kafka topic."""
