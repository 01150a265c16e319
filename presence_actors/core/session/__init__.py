"""The client's side of a session: connects, sends heartbeats, and resumes."""

from presence_actors.core.session.machine import Phase, SessionMachine

__all__ = ["Phase", "SessionMachine"]
