"""Run users' SQL: from the SQL page, from a remote lake, and through the PostgreSQL port."""
