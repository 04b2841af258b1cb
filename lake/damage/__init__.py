"""Notice damaged and missing files of a lake, and repair them. See docs/adr/0027-damage-in-the-lake.md."""
