"""The embedded MQTT broker, and the generator of configuration files for Mosquitto."""
