"""Format, escape and decode the text that users read and write."""
