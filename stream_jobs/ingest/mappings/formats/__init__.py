"""The payload formats that a mapping's `format` selects. Each turns bytes into the values that JSON would give.

`parsers.py` lists the formats, and `detection.py` proposes one for sampled messages. A format's library is imported
when the first payload needs it.
"""
