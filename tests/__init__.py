"""The tests. docs/internals/tests.md describes the folders and says what runs when."""
