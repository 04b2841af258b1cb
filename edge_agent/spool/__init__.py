"""The device's spool: a store-and-forward queue that keeps rows on disk until they are in the message log."""
