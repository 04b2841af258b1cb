"""Certificates as device, services and CA share them: files, requests, TLS."""
