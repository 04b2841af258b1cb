"""Unpack the payloads of known systems, which the templates of a mapping cannot describe. No I/O."""
