"""Interfaces to the operating system: clocks, durable files, sockets, processes and status files."""
