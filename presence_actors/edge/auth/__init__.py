"""Verifies tokens, origins and hosts."""
