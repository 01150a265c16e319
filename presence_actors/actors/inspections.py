"""What the pictures of actors say together."""

from collections.abc import Iterable

from presence_actors.actors.directory import Inspection
from presence_actors.core.views import GatewayView


def has_clients(pictures: Iterable[Inspection | None]) -> bool:
    """Whether any gateway says that it holds sessions."""
    views = [picture.view for picture in pictures if picture is not None]
    return any(isinstance(view, GatewayView) and view.sessions > 0 for view in views)
