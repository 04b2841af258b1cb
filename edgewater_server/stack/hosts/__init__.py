"""What `edgewater up` does as the first host or a further host of a cluster."""
