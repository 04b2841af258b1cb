"""A whole stack on one machine: started, watched, shown and ended."""
