"""Read the status files and logs of the services, and build the status report from them."""
