"""The services that manage devices: certificates, deployments with their releases, and calls to functions."""
