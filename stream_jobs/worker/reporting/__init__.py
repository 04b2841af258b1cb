"""The figures and warnings in a worker's status."""
