"""Write, copy, lock and watch files safely."""
