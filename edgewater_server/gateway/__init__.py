"""The gateway: HTTP in, MQTT to a device that serves the function, HTTP out."""
