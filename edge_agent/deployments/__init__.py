"""Receive deployments from the controller, install them, and judge each revision on this device.

The agent imports this package only if the device has opted in. `service.py` is the entry point, and
docs/internals/deployment-protocol.md describes the messages and the stored files.
"""
