"""Read a mapping's messages from a Kafka topic, so that each becomes rows exactly once."""
