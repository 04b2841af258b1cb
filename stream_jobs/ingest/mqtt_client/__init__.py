"""The MQTT client of the server-side services, built on paho-mqtt."""
