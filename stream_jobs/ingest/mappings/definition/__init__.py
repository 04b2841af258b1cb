"""Parse and check the `[[mappings]]` of a settings file. `config.py` turns each into a rule of `rules.py`."""
