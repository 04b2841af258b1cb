"""The `edgewater` command: dispatch to the subcommands, argument parsing, help and error reporting."""
