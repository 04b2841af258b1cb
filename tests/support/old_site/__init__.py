"""One seeded project with 400 days of history, in which every feature is in use.

`truth.py` says what happened, in plain Python. `project.py` has the files that the site's owner wrote, and `senders.py`
turns the truth into messages. `builder.py` takes the product through that year, and returns the `OldSite` of `site.py`.
"""
