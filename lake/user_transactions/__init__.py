"""People's transactions over several tables: what they change, on which conditions, and how that is committed.

`transaction` collects the changes, `conditions` reads `where`, `rewriting` makes the files that replace others
(`widened`, where columns get a wider type; `widening` says whether they may),
`committing` decides and repeats; the two-phase commit below is `lake.transaction`.
"""
