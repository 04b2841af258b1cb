"""In-memory stand-ins for the network, Kafka, devices and services, around the product's real code."""
