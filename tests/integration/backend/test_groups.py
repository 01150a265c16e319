"""The kit's calls for groups, against a real server."""

import pytest

from presence_actors.backend import RequestRefused
from presence_actors.embedded import Server
from tests.integration.polling import until

pytestmark = pytest.mark.sockets


def test_a_group_is_declared_changed_and_read_with_the_online_first():
    with Server() as server, server.connect("zed", namespace="acme"):
        kit = server.backend_for("acme")
        assert kit.set_group("a/b", {"zed": "Zed", "bob": "bob", "cho": None}) == 3
        assert kit.update_group("a/b", add={"x1": "Ann"}, remove=["cho"]) == 3
        assert kit.group_members("a/b") == {"zed": "Zed", "bob": "bob", "x1": "Ann"}
        until(lambda: kit.group("a/b").online, within_s=5, what="zed counts")
        group = kit.group("a/b", size=2)
        assert (group.present, group.total, group.certain) == (1, 3, True)
        assert [(one.user, one.status) for one in group.members] == [
            ("zed", "online"),
            ("x1", "offline"),
        ]
        assert server.backend.group("a/b").total == 0
        with pytest.raises(RequestRefused, match="the key of ann"):
            kit.set_group("a/b", {"ann": "x" * 129})
        assert kit.set_group("a/b", []) == 0
