"""What `edgewater up` does as the first host or a further host of a cluster, and how a further host joins."""
