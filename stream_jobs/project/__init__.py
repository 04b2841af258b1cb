"""Keep a host of a cluster from doing harm while its project differs from the first host's.

edgewater_server/stack/project_follower.py   `up` computes the digests of what it runs, and holds back jobs
digests.py                                   the digests, their two local files, and their comparison
lake_digests.py                              the first host stores them in the lake, and the others fetch them
"""
