"""Checks and plans changes of a running cluster: its size, settings or release."""
