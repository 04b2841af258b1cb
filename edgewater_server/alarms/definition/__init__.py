"""Parse and check the rules, receivers and results of a settings file. Start with `config.py`."""
