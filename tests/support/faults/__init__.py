"""Inject faults into processes, links, disks and clocks, and check what must hold afterwards."""
