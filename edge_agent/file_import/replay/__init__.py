"""Run `edgewater agent replay`, which keeps each file's position in the spools of its devices."""
