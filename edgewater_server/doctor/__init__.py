"""`edgewater doctor`: whether a deployment works, and with `--security` how well it is protected.

`evidence.py` names what is looked at, `gathering.py` and the modules it uses look, `grading.py` decides, pure.
"""
