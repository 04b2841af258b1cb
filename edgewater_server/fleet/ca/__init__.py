"""The certificate authority (CA) for devices and services, and its HTTPS server. See docs/reference/security.md."""
