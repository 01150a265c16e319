"""The handlers of the HTTP API: queries and event streams, commands, monitoring and pages.

Start with `edge/routes.py`, which declares every route. `calls.py` has what the handlers share.
"""
