"""Keep notifications until they are delivered, and decide when to send them. `../receivers/` does the sending."""
