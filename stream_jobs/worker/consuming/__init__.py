"""Fetch records from the message log as a member of a consumer group, and buffer them."""
