"""Bring messages into the message log: the bridge takes those of agents, and the mappings those of other senders."""
