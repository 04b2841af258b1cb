"""Run users' SQL: from the SQL page, and from a remote lake."""
