"""Clusters that fail to start. They need their own module: a process uses one Ray at a time."""

from pathlib import Path

import pytest

from presence_actors.errors import UsageError
from tests.integration.ray.conftest import start_cluster

pytestmark = [pytest.mark.ray, pytest.mark.long]


def test_a_start_reports_why_actors_cannot_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The actors fail in their constructors. The error gives that cause, not a timeout."""
    monkeypatch.setattr(
        "presence_actors.actors.control.preconditions.require_valid_edge", lambda *_: None
    )
    with pytest.raises(UsageError, match=r"a/[wg]\d cannot start: .*ConfigError.*at least"):
        start_cluster(tmp_path / "a", token_key=b"too short")
