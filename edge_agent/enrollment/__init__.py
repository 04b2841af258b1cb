"""The device's certificate: got for a token, renewed before it ends."""
