"""Checks the invariants of a simulated run."""
