"""The files through which Edgewater's commands and services tell each other something on one machine."""
