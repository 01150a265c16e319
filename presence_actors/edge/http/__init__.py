"""The HTTP API: queries, commands, event streams and pages.

Start with `rest.py` for reads and `commands.py` for writes. Every route and response status must be
listed in `operations.py`; see `tests/integration/edge/test_openapi.py`.
"""
