"""The controller, which holds the desired state of every device and takes each revision to the fleet in stages."""
