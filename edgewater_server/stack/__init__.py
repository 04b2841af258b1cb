"""Start, supervise and stop all of Edgewater's services on one machine. This is what `edgewater up` runs."""
