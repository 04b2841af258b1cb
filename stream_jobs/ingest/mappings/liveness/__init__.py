"""Tell from third-party messages whether a device is alive, and end the values of one that has gone offline."""
