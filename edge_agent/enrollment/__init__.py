"""Obtain the device's client certificate with a token, and renew it before it expires."""
