"""Start and stop real programs for tests: brokers, Kafka, object stores, browsers, containers and whole stacks."""
