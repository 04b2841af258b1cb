"""Certificates for devices and services: the CA that issues them, and its server; docs/security.md."""
