"""The data of charts for the kinds of readings: how much a counter has counted, and how long each state lasted."""
