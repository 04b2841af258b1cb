"""A seeded model of exports: whatever happens, the copy in another system equals its table."""
