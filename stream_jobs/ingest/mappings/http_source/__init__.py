"""HTTP as a source of mappings: webhooks, and the write routes of InfluxDB. docs/http.md is the user's guide.

`server.py` runs uvicorn in a thread of the mapping process. There `protocol.py` parses the requests. `app.py` answers
them, with the help of `access.py`, `bodies.py` and `handshakes.py`, and puts them into the queue of `writes.py`. The
process's main loop takes them from it and decodes them with `source.py`, which skips what `retries.py` recognizes.
"""
