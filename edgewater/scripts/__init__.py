"""Find out what a function file needs, without running it: its PEP 723 header and the files that it includes."""
