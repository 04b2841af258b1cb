"""Saved dashboards: their document, their storage in the lake, the data of their panels, and the console's routes."""
