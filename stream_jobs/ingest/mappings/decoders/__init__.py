"""Run the user's own decoders, as in `format = "decode.py:parse"`, in a child process for each file.

names.py     what such a format means
batches.py   the interface for sources and commands
process.py   starts, watches and restarts a file's process
child.py     is that process

`registries.py` gives a schema registry the same interface.
"""
