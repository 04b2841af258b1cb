"""Find and repair damage in a data folder, outside the lake."""
