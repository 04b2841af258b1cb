"""Decide who may reach the console, which routes a user may call, and which devices a limited viewer sees."""
