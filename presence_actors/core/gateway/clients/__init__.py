"""The connections of clients, and the handlers of their frames.

Start with `requests`, which passes each frame to its handler. The handlers (`requests`,
`admission`, `permissions`, `subscribing`) work on the `Connections` of `lifecycle`, which owns the
other parts.
"""
