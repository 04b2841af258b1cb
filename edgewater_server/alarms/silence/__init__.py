"""Evaluate the rules that notice silent devices, readings, buses and sites."""
