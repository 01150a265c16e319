"""Endpoints for stock Phoenix and Supabase clients.

Start with `endpoints.py`; the protocols themselves are in `wire/stock`. Unmodified clients
must keep working: `tests/integration/node` runs the real JavaScript libraries.
"""
