"""Interfaces to the operating system: clocks, durable files, sockets and processes."""
