"""Serve the lake read-only over PostgreSQL's protocol, for BI tools and database drivers."""
