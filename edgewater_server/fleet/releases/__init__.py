"""Build a release from a function file, with wheels for each platform of its devices, and upload it."""
