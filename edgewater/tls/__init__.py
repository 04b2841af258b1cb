"""The TLS code that devices, services and the CA share: certificate files, enrollment messages and SSL contexts."""
