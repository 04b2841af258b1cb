"""Create, verify and restore backups of a stack."""
