"""A stack's data folder and configuration, which `up` and the commands around it share."""
