"""The client's side of a session: connects, sends heartbeats, and resumes.

Start with `machine`. A change must keep two rules across reconnects: each request is answered
exactly once, and the events of a room add up to its state. `tests/unit/core/session` checks both.
"""

from presence_actors.core.session.machine import Phase, SessionMachine

__all__ = ["Phase", "SessionMachine"]
