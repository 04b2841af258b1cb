"""Show how the stack is doing: on the overview and jobs pages, and to Prometheus and Grafana."""
