"""The template process, from which `edgewater up` forks its services on Linux (docs/adr/0031-template-process.md)."""

READY_LINE = "the template is ready"
