"""The routes of the device list, a device's page and the page Charts, and their downloads."""
