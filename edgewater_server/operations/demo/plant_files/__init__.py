"""The files that `edgewater demo --plant` copies for the user to edit."""
