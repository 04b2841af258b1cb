"""Serve a WSGI app, such as an unmodified Flask file, as a function."""
