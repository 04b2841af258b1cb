"""Avoid reading a data file again, which is safe because a lake's files never change."""
