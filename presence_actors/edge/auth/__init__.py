"""Verifies tokens, origins and hosts.

Start with `tokens.py`. A token must never choose its own algorithm or key, and origins are compared
exactly. See `tests/unit/edge/auth`.
"""
