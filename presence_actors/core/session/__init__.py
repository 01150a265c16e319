"""The client's side of a session: connects, sends heartbeats, and resumes.

Start with `interface`, then read `machine`. Its parts are the `connection`, the `credentials`, the
`requests` of the application, the `presence_state` and the `groups` that it watches, its
`activities`, and its `messages` with the `typists`.

A change must keep two rules across reconnects: each request is answered exactly once, and the
events of a room add up to its state. `tests/unit/core/session` checks both.
"""

from presence_actors.core.session.interface import Phase
from presence_actors.core.session.machine import SessionMachine

__all__ = ["Phase", "SessionMachine"]
