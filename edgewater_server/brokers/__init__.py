"""The message brokers that Edgewater can run: the embedded MQTT broker, the embedded log, and Apache Kafka."""
