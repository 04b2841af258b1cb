"""The model test of deployments: the real controller and the real devices, against a record of what was asked."""
