"""Notice damage to the files of a data folder, and set damaged files aside. `up` and `edgewater repair` share this."""
