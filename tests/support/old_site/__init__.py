"""One seeded project with 400 days of history, in which every feature is in use.

`truth.py` says what happened, in plain Python. `project.py` has the files that the site's owner wrote, `senders.py` turns
the truth into messages, and `builder.py` takes the product through that year on a manual clock. `site.py` is the result.
"""
