"""`edgewater demo`: verify that every row arrives exactly once, or run a simulated plant."""
