"""Move a stack from its embedded log to Kafka, and from its lake folder to a bucket."""
