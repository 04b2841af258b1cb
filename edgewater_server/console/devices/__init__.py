"""The data of the device list and of a device's page."""
