"""What a machine says when it is asked whether a node can start there."""

import socket
import tempfile

import msgspec
from msgspec.structs import replace

from presence_actors.actors.machine_checks import hindrance_here
from presence_actors.actors.ray import context
from presence_actors.actors.release import this_release
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig


def test_a_machine_is_unfit_with_other_code_or_a_neighbour_at_its_port(monkeypatch) -> None:
    monkeypatch.setattr(context, "temporary_folder", tempfile.gettempdir)
    with socket.create_server(("127.0.0.1", 0)) as neighbour:
        config = ClusterConfig(nodes_per_machine=1, port=neighbour.getsockname()[1] + 1)
        settings = Settings(config=config, link_secret=Secret(b"s"), release=this_release())
        other = replace(settings, release=replace(this_release(), digest="other"))

        def hindrance(settings: Settings, *, is_vacant: bool) -> str:
            return hindrance_here(msgspec.msgpack.encode(settings), is_vacant=is_vacant)

        assert "cannot be listened on" in hindrance(settings, is_vacant=True)
        assert hindrance(settings, is_vacant=False) == ""
        assert "has other code" in hindrance(other, is_vacant=False)
