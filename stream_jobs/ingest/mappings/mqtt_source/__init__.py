"""Receive a mapping's messages from an MQTT broker, and acknowledge them once the log has their rows."""
