"""A cluster's further host as a client of the CA: joining, and keeping its certificates and lists up to date."""
