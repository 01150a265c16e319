"""Summarises the inspections of several actors."""

from collections.abc import Iterable

from presence_actors.actors.directory import Inspection
from presence_actors.core.views import GatewayView


def has_clients(inspections: Iterable[Inspection | None]) -> bool:
    """Return whether any gateway reports sessions."""
    views = [inspection.view for inspection in inspections if inspection is not None]
    return any(isinstance(view, GatewayView) and view.sessions > 0 for view in views)
