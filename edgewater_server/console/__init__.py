"""The console: web pages that show what the command line knows, live, on this machine."""
