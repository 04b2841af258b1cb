"""Check valid rules against a site: what they watch, when they would have fired, and whether their calls work."""
