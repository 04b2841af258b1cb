"""Query the list of devices and their readings, for the devices' pages, for dashboards and for Grafana."""
