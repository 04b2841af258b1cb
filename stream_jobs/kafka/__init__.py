"""Access to the message log through the Kafka protocol: its address, connection settings, client and compression."""
