"""The outbox, with which the mapping service of `up` stores each journaled message once."""
