"""Decide how to read a file: where its table is, which columns hold the times and the readings, and in which format.

`planner.py` lists the stages, and `checks` compares the resulting plan with the file.
"""
