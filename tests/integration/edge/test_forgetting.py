"""Forgetting a user over real HTTP, on a cluster with two gateways."""

import pytest

from tests.integration.edge.test_access_rules import ALICE, BOB, cluster_api

pytestmark = pytest.mark.sockets


@pytest.mark.slow
async def test_delete_answers_when_the_user_is_erased_and_the_tokens_are_refused() -> None:
    async with cluster_api() as api:
        report = "GET /v1/users/alice/forgotten"
        assert await api.done(report) == {
            "user": "alice",
            "at": None,
            "done": False,
            "awaited": [],
        }
        await api.done("POST /v1/heartbeat", {"session": "door"}, token=ALICE)
        await api.done("PUT /v1/users/alice/intent", {"status": "dnd", "text": "busy"})
        await api.done("PUT /v1/users/bob/hidden-from/alice")
        await api.until_status("alice", "dnd")
        assert (await api.ask("DELETE /v1/users/alice", token=BOB))[0] == 403
        _, first = await api.ask("DELETE /v1/users/alice")
        done = await api.until(report, lambda body: body["done"])
        assert (done["at"], done["awaited"]) == (first["at"], [])
        assert await api.done("DELETE /v1/users/alice") == done
        await api.until_revoked(ALICE)
        await api.until("GET /v1/users/bob/hidden-from", lambda body: not body["hidden_from"])
        shown = await api.done("GET /v1/users?ids=alice,never-seen")
        assert shown["users"][0] == {**shown["users"][1], "user": "alice"}
