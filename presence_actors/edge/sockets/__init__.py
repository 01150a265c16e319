"""Accepts TCP connections and upgrades them to WebSockets.

Follow a connection through `listener.py`, `upgrades.py` and `picows_connection.py`. The picows and
aiohttp bindings must both follow RFC 6455; see `tests/integration/edge/test_conformance.py`.
"""
