"""Endpoints for stock Phoenix and Supabase clients.

Start with `endpoint.py`; the protocols themselves are in `presence_actors.wire`. Unmodified clients
must keep working: `tests/integration/node` runs the real JavaScript libraries.
"""
