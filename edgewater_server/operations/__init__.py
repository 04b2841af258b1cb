"""What an operator runs on a site or a project: backup, check, demo, doctor, migration and repair."""
