"""Handle calls from a gateway: dispatch them to functions, or answer them with the agent's own diagnostics."""
