"""Tells the compiled build from the interpreted one, so that results can say which one ran."""

from presence_actors.core.gateway import machine

__all__ = ["is_compiled"]


def is_compiled() -> bool:
    """Return whether this process runs the compiled build of the state machines."""
    return not str(machine.__file__).endswith(".py")
