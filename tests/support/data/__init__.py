"""Build sample rows, files, payloads, certificates and lakes, and read them back."""
