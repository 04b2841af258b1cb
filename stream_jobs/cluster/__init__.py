"""What every service knows about a cluster: its hosts, and whether their projects agree.

hosts.py          this host's name, and the list of the others
digests.py        the digests of a host's project, their two local files, and their comparison
rule_difference.py   the alarm rules and controls in which two hosts differ
lake_digests.py   the first host stores its digests in the lake, and the others fetch them
generation.py     which replacement of the first host this one is, and whether it has been replaced
lake_generation.py   the lake's generation, by which a replaced first host stops itself

`up` computes the digests of what it runs in `edgewater_server/stack/hosts/project_follower.py`.
"""
