"""Find the settings that name a table, stream or reading which the lake does not have.

`references` lists the names that settings use, `checker` compares them with a snapshot, and `watch` repeats that in a
thread of a service. The result is a list of `edgewater.settings.unmatched_names.UnmatchedName`.
`senders` finds the devices that have sent a name.
"""
