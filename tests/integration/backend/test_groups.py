"""The kit's calls for groups, against a real server."""

import json
import urllib.error
import urllib.request

import pytest

from presence_actors.backend import RequestRefused
from presence_actors.core.grants import Scope
from presence_actors.embedded import Server
from presence_actors.signing.tokens import mint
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


def test_bad_requests_name_their_cause_and_change_nothing():
    def refusal(method, path, body=None):
        token = mint("app", key=server.token_key, scopes=[Scope.GROUPS, Scope.READ])
        data, headers = body and json.dumps(body).encode(), {"Authorization": f"Bearer {token}"}
        url = f"{server.http_url}/v1/groups/team{path}"
        request = urllib.request.Request(url, data, headers, method=method)  # noqa: S310
        with pytest.raises(urllib.error.HTTPError) as raised:
            urllib.request.urlopen(request)  # noqa: S310
        with raised.value as response:
            return json.load(response)["message"]

    with Server() as server:
        server.backend.set_group("team", {"Zoe\u0308": "Zoe\u0308"})
        both = {"add": ["ann", "Zo\u00eb"], "remove": ["Zoe\u0308"]}
        assert refusal("PATCH", "/members", both) == "'Zo\u00eb' is both in add and in remove"
        assert "'' in members is empty" in refusal("PUT", "/members", {"members": ["ann", ""]})
        assert "$.members" in refusal("PUT", "/members", {"members": None})
        crowd = {"members": [*map(str, range(100_001))]}
        assert "has 100,001 users; a group may have 100,000" in refusal("PUT", "/members", crowd)
        assert refusal("GET", "?size=-1") == "size = '-1': must be 0 to 1000"
        assert server.backend.group_members("team") == {"Zo\u00eb": "Zo\u00eb"}
