"""Decide which routes a user may call, and which devices a limited viewer sees in their answers."""
