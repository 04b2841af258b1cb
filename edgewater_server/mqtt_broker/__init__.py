"""MQTT brokers: the embedded one, and Mosquitto's configuration."""
