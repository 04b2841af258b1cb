"""The web console: live pages for status, devices, alarms, charts and SQL, and routes for Prometheus and Grafana."""
