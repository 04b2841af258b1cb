"""Run `edgewater import` and `edgewater imports`, which keep each file's position and rows in the import store."""
