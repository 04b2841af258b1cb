"""The gateway, which forwards HTTP requests over MQTT to functions on devices and returns their responses."""
