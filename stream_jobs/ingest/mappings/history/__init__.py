"""Read files of past messages through a mapping, so that `edgewater import` gives them the live rows' names."""
