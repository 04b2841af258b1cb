"""Listening sockets, proxies' addresses and the MQTT client."""
