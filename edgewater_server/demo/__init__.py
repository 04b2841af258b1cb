"""`edgewater demo`: run a stack and verify that every row arrives exactly once."""
