"""Verifies tokens, permits, origins and hosts.

Start with `tokens.py`. A token must never bring its own algorithm or key, verifying must never wait
for I/O, and origins are compared exactly. See `tests/unit/edge/auth`.
"""
