"""Run SQL from the network in query processes, which cannot write to the lake or take the machine's memory.

In the service, `client` sends a query to a process from the `pool`. In that process, `__main__` applies `landlock` and
`memory_limit`, and `server` runs the query with the ordinary engine. They exchange `messages` over a `channel`.
"""
