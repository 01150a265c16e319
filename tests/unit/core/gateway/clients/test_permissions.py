"""Tokens, permits and revocations decide what a client may do, also after it has started."""

import pytest

from presence_actors.core.commands import CheckAccess, Forget, Kick, Publish, Revoke, RevokeToken
from presence_actors.core.effects import PassOn
from presence_actors.core.events import ClientSent, TokenRenewed
from presence_actors.core.grants import Scope
from presence_actors.core.limits import PERMISSION_MS_MAX, PERMITTED_TOPICS_MAX
from presence_actors.core.vocabulary import (
    Broadcast,
    CloseCode,
    Diff,
    ErrorCode,
    Identity,
    Listen,
    Ok,
    Set,
    Sub,
)
from tests.unit.core.builders import WALL
from tests.unit.core.gateway.access_stage import AccessStage, lost, permit, token
from tests.unit.core.gateway.gateway_stage import KNOBS, closed, told

TEAM = "room:team:a"
JOIN, WATCH, LISTEN = Set(id=1, topic=TEAM), Sub(id=1, topics=[TEAM]), Listen(id=1, topic=TEAM)
SAY, FRIEND = Broadcast(id=1, topic=TEAM, event="e", payload=b"1"), Sub(id=1, users=["bob"])
BOTH = [("join", TEAM), ("watch", TEAM)]


def is_allowed(stage: AccessStage, connection: int, request: object) -> bool:
    answer = told(stage.says(connection, request) + stage.ticks(), connection)[0]
    assert isinstance(answer, Ok) or (answer.code, answer.id) == (ErrorCode.FORBIDDEN, 1)
    return isinstance(answer, Ok)


def in_team(stage: AccessStage, connection: int) -> int:
    assert all(is_allowed(stage, connection, request) for request in (JOIN, WATCH, LISTEN))
    return connection


@pytest.mark.parametrize(
    ("patterns", "allowed"),
    [
        ({}, [JOIN, WATCH, LISTEN, SAY, FRIEND]),
        ({"join": ["team:*"]}, [JOIN, WATCH, LISTEN]),
        ({"watch": ["*"]}, [WATCH, LISTEN]),
        ({"say": ["team:a"]}, [SAY]),
        ({"users": ["b*"]}, [FRIEND]),
        ({"join": ["team", "*:a", "bob"], "users": ["bo"]}, []),
    ],
)
def test_s_authz_a_token_opens_only_what_it_names(patterns: dict, allowed: list) -> None:
    stage = AccessStage()
    alice = stage.opens(token("alice", **patterns))
    requests = [JOIN, WATCH, LISTEN, SAY, FRIEND]
    assert [one for one in requests if is_allowed(stage, alice, one)] == allowed
    assert stage.present(TEAM) == ["alice"] * (JOIN in allowed)


def test_a_subscription_with_one_forbidden_topic_starts_none() -> None:
    stage = AccessStage()
    alice = stage.opens(token("alice", watch=["team:a"]))
    err = stage.refuses(alice, Sub(topics=[TEAM, "user:bob"]))
    assert (err.topic, err.action, stage.ticks()) == ("user:bob", "watch", [])


def test_a_permit_ends_with_its_expiry_unless_a_newer_one_is_shown() -> None:
    stage = AccessStage()
    alice, bob = stage.opens(token("alice", join=[])), stage.opens(token("bob"))
    assert stage.shows(alice, permit("alice", expires=2_000, join=["team:a"])) == Ok(id=1)
    in_team(stage, alice)
    stage.shows(alice, permit("alice", expires=4_000, join=["team:a"]))
    assert lost(stage.passes(3_999 - stage.at), alice) == []
    assert lost(stage.ticks(), alice) == BOTH
    later = stage.says(bob, JOIN) + stage.says(bob, SAY) + stage.ticks()
    assert (told(later, alice), stage.present(TEAM)) == ([], ["bob"])
    assert not any(isinstance(effect, PassOn) for effect in later)


def test_a_permit_of_another_user_or_with_too_many_names_is_refused() -> None:
    stage = AccessStage()
    alice = stage.opens(token("alice", join=[]))
    assert stage.shows(alice, permit("bob", join=["team:a"])).code == ErrorCode.FORBIDDEN
    many = ["bob", *map(str, range(PERMITTED_TOPICS_MAX))]
    assert stage.shows(alice, permit("alice", users=many)).code == ErrorCode.TOO_MANY
    assert not is_allowed(stage, alice, JOIN)
    assert not is_allowed(stage, alice, FRIEND)


def page_of(number: int, size: int = 200) -> list[str]:
    return [f"{number}-{row}" for row in range(size)]


def test_permits_for_ever_more_pages_displace_only_what_is_not_in_use() -> None:
    stage = AccessStage()
    alice = stage.opens(token("alice", join=[]))
    stage.shows(alice, permit("alice", join=["team:a"], watch=["seen", "heard"], users=["bob"]))
    in_use = [JOIN, FRIEND, Sub(id=1, topics=["room:seen"]), Listen(id=1, topic="room:heard")]
    assert all(is_allowed(stage, alice, request) for request in in_use)
    for number in range(30):
        assert stage.shows(alice, permit("alice", watch=page_of(number))) == Ok(id=1)
    assert all(is_allowed(stage, alice, request) for request in in_use)
    pages = [is_allowed(stage, alice, Sub(id=1, topics=[f"room:{n}-0"])) for n in (0, 28, 29)]
    assert pages == [False, True, True]
    assert len(lost(stage.passes(9_000), alice)) == 6, "what was kept still expires"


def test_a_permit_that_is_shown_again_is_displaced_last() -> None:
    stage = AccessStage()
    alice = stage.opens(token("alice", join=[]))
    for number in (0, 1, 2, 3, 4, 0, 5):
        stage.shows(alice, permit("alice", watch=page_of(number, 1_000)))
    pages = [is_allowed(stage, alice, Sub(id=1, topics=[f"room:{n}-0"])) for n in (0, 1, 5)]
    assert pages == [True, False, True]


def test_a_permit_that_does_not_fit_beside_what_is_in_use_displaces_nothing() -> None:
    stage = AccessStage()
    alice = stage.opens(token("alice", join=[]))
    stage.shows(alice, permit("alice", join=["team:a"], users=["bob"]))
    assert is_allowed(stage, alice, JOIN)
    too_long = permit("alice", watch=page_of(0, PERMITTED_TOPICS_MAX))
    assert stage.shows(alice, too_long).code == ErrorCode.TOO_MANY
    assert is_allowed(stage, alice, FRIEND)


def test_a_renewed_token_replaces_the_permissions_and_keeps_the_permits() -> None:
    stage = AccessStage()
    alice = in_team(stage, stage.opens(token("alice")))
    stage.shows(alice, permit("alice", users=["bob"]))
    assert is_allowed(stage, alice, FRIEND)
    effects = stage.happens(TokenRenewed(alice, token("alice", watch=["team:*"]))) + stage.ticks()
    assert lost(effects, alice) == [("join", TEAM)]
    assert [len(one.leaves) for one in told(effects, alice) if isinstance(one, Diff)] == [1]


def test_a_renewed_token_stops_broadcasts_before_the_next_tick() -> None:
    stage = AccessStage()
    alice, bob = stage.opens(token("alice")), stage.opens(token("bob"), "s2")
    in_team(stage, alice)
    said = ClientSent(bob, Broadcast(topic=TEAM, event="e", payload=b"1"))
    assert [effect.connections for effect in stage.happens(said)] == [[alice]]
    stage.happens(TokenRenewed(alice, token("alice", watch=["news"])))
    assert stage.happens(said) == []


def test_s_rate_renewals_that_change_the_permissions_count_as_requests() -> None:
    stage, tokens = AccessStage(), [token("alice", users=["*"]), token("alice")]
    alice = stage.opens(tokens[1])
    stage.says(alice, Sub(users=[*map(str, range(2_000))]))
    for same in (True, False):
        effects = [
            e for n in range(10) for e in stage.happens(TokenRenewed(alice, tokens[same or n % 2]))
        ]
        codes = [getattr(frame, "code", None) for frame in told(effects, alice)]
        assert (ErrorCode.RATE_LIMITED in codes) != same


def test_plain_renewals_have_the_limit_of_all_requests() -> None:
    stage = AccessStage()
    alice = stage.opens(token("alice"))
    effects = [e for _ in range(501) for e in stage.happens(TokenRenewed(alice, token("alice")))]
    codes = [getattr(frame, "code", None) for frame in told(effects, alice)]
    assert codes == [*500 * [None], ErrorCode.RATE_LIMITED]


def test_a_session_keeps_its_permits_but_not_its_token_when_it_resumes() -> None:
    stage = AccessStage()
    alice = in_team(stage, stage.opens(token("alice")))
    stage.shows(alice, permit("alice", join=["lobby"]))
    stage.says(alice, Set(topic="room:lobby"))
    stage.loses(alice)
    again = stage.opens(token("alice", join=[]), resume=1)
    assert lost(stage.last, again) == [("join", TEAM)]
    assert (stage.present(TEAM), stage.present("room:lobby")) == ([], ["alice"])


@pytest.mark.parametrize(
    "command", [Revoke("alice"), Revoke(None), RevokeToken("t1", WALL + 60_000)]
)
def test_s_jwt_life_a_revoked_token_ends_its_sessions_and_opens_no_more(command: object) -> None:
    stage = AccessStage()
    old = token("alice", token_id="t1")
    alice, absent = in_team(stage, stage.opens(old)), in_team(stage, stage.opens(old, "s2"))
    other = stage.opens(Identity("other", "alice", issued=old.issued, token_id="t1"))
    stage.loses(absent)
    assert stage.commands(command).refusal is None
    assert [(one.connection, one.code) for one in closed(stage.last)] == [
        (alice, CloseCode.UNAUTHORIZED)
    ]
    assert (told(stage.last, other), stage.present(TEAM)) == ([], [])
    again = stage.opens(old, "s3")
    assert [err.code for err in told(stage.last, again)] == [ErrorCode.UNAUTHORIZED]
    assert stage.queries(old, [TEAM], []).refusal.code == ErrorCode.UNAUTHORIZED
    assert stage.commands(CheckAccess(), identity=old).refusal.code == ErrorCode.UNAUTHORIZED
    new = in_team(stage, stage.opens(token("alice", issued=1_000), "s4"))
    assert [err.code for err in told(stage.happens(TokenRenewed(new, old)), new)] == [
        "unauthorized"
    ]
    assert is_allowed(stage, new, FRIEND)


def test_a_revocation_covers_its_whole_second_and_never_moves_back() -> None:
    stage = AccessStage()
    assert stage.commands(Revoke("alice", before=WALL - 3_000)).at == WALL - 2_001
    stage.commands(Revoke("alice", before=WALL - 9_000))
    refusals = [stage.queries(token("alice", issued=at), [], []).refusal for at in (-2_001, -2_000)]
    assert [refusal is None for refusal in refusals] == [False, True]


@pytest.mark.parametrize("command", [Revoke("alice", before=WALL + 60_000), RevokeToken("", WALL)])
def test_a_revocation_of_the_future_or_of_no_id_is_refused(command: object) -> None:
    stage = AccessStage()
    assert stage.commands(command).refusal.code == ErrorCode.BAD_FRAME
    assert stage.replica.chosen == []


@pytest.mark.parametrize("room", [TEAM, "room:*"])
def test_a_revoked_room_is_closed_to_older_tokens_and_permits_until_they_have_expired(
    room: str,
) -> None:
    stage = AccessStage()
    alice = in_team(stage, stage.opens(token("alice")))
    stage.shows(alice, permit("alice", join=["team:a"]))
    stage.commands(Revoke("alice", room=room))
    assert (lost(stage.last, alice), stage.present(TEAM)) == (BOTH, [])
    assert [is_allowed(stage, alice, one) for one in (JOIN, SAY, FRIEND)] == [False, False, True]
    stage.shows(alice, permit("alice", issued=1_000, join=["team:a"]))
    in_team(stage, alice)
    stage.at += PERMISSION_MS_MAX - 60_000
    stage.ticks()
    assert stage.queries(token("alice"), [TEAM], []).refusal is not None
    stage.at += 180_000
    stage.ticks()
    assert stage.queries(token("alice"), [TEAM], []).refusal is None


@pytest.mark.parametrize("name", ["team:*", "team:a*", "t*", "team:", "team:b*", "*:a", "t*a"])
def test_a_revocation_closes_the_rooms_that_the_same_claim_opens(name: str) -> None:
    stage = AccessStage()
    alice = in_team(stage, stage.opens(token("alice")))
    stage.commands(Revoke("alice", room=f"room:{name}"))
    ended = lost(stage.last, alice)
    assert ended == BOTH * is_allowed(stage, stage.opens(token("bob", join=[name])), JOIN)


@pytest.mark.parametrize("latest", [TEAM, "room:team:*", "room:*"])
def test_the_latest_of_the_revocations_that_match_applies(latest: str) -> None:
    stage = AccessStage()
    for room in (TEAM, "room:team:*", "room:*"):
        stage.commands(Revoke("alice", WALL - (3_000 if room == latest else 9_000), room))
    assert stage.queries(token("alice"), [TEAM], []).refusal.topic == TEAM


@pytest.mark.parametrize("name", ["bob", "b*"])
def test_a_revocation_ends_the_watching_of_the_users_that_it_names(name: str) -> None:
    stage = AccessStage()
    alice = stage.opens(token("alice", watch=["*"]))
    stage.shows(alice, permit("alice", users=["bob", "eve"]))
    assert is_allowed(stage, alice, Sub(id=1, topics=["room:bob"], users=["bob", "eve"]))
    stage.commands(Revoke("alice", watched=[name, "zoe"]))
    assert (lost(stage.last, alice), closed(stage.last)) == ([("watch", "user:bob")], [])
    # Earlier releases look a watched user up under this kind, and so enforce it.
    assert stage.replica.chosen[-1].key[2] == "revoked_room/user:zoe"
    stage.opens(token("bob"))
    assert told(stage.last + stage.ticks(), alice) == []
    assert not is_allowed(stage, alice, FRIEND)
    stage.shows(alice, permit("alice", issued=1_000, users=["bob"]))
    assert is_allowed(stage, alice, FRIEND)


def test_a_revocation_that_names_a_once_forgotten_user_holds() -> None:
    stage = AccessStage()
    stage.commands(Forget("bob"))
    stage.commands(Revoke("alice", WALL - 3_000, watched=["bob"]))
    assert stage.queries(token("alice"), [], ["bob"]).refusal.topic == "user:bob"


def test_a_permit_can_be_revoked_by_its_id() -> None:
    stage, shown = AccessStage(), permit("alice", token_id="p1", join=["team:a"])
    alice = stage.opens(token("alice", join=[]))
    stage.shows(alice, shown)
    in_team(stage, alice)
    stage.commands(RevokeToken("p1", shown.expires))
    assert (lost(stage.last, alice), closed(stage.last)) == (BOTH, [])
    assert "revoked" in stage.shows(alice, shown).message


def test_a_token_that_has_expired_since_the_last_tick_gets_no_status() -> None:
    stage = AccessStage()
    stage.opens(token("bob"))
    alice = stage.opens(Identity("default", "alice", expires=WALL + stage.at + 300))
    stage.at += 300
    frames = told(stage.says(alice, Sub(users=["bob"])) + stage.ticks(), alice)
    assert [frame.code for frame in frames] == [ErrorCode.TOKEN_EXPIRED]


def test_a_kick_can_revoke() -> None:
    stage = AccessStage()
    stage.opens(token("alice"))
    stage.commands(Kick("alice", revoke=True))
    assert [one.code for one in closed(stage.last)] == [CloseCode.KICKED]
    assert stage.queries(token("alice"), [], []).refusal.code == ErrorCode.UNAUTHORIZED


@pytest.mark.parametrize("revoke", [True, False])
def test_a_kick_has_its_reason_also_if_it_revokes(revoke: bool) -> None:
    stage = AccessStage()
    _, bob = (in_team(stage, stage.opens(token(user))) for user in ("alice", "bob"))
    stage.commands(Kick("alice", revoke=revoke))
    assert [leave.reason for diff in told(stage.last, bob) for leave in diff.leaves] == ["kicked"]


def test_an_http_session_needs_the_permission_of_its_rooms_unless_an_app_server_posts_it() -> None:
    stage, beat = AccessStage(), Publish("alice", "beat-1", "online", "web", {TEAM: {}}, 60_000)
    limited, shown = token("alice", join=[]), permit("alice", expires=4_000, join=["team:a"])
    assert stage.commands(beat, identity=limited).refusal.topic == TEAM
    assert stage.commands(beat, identity=limited, permits=(shown,)).refusal is None
    assert stage.present(TEAM) == ["alice"]
    stage.passes(2_000)
    assert stage.present(TEAM) == []
    stage.commands(
        beat, identity=Identity("default", "shop", None, (Scope.PUBLISH,), limited.grants)
    )
    assert stage.present(TEAM) == ["alice"]


def test_a_query_needs_a_permission_that_lasts_until_its_answer() -> None:
    stage, limited = AccessStage(), token("alice", join=[])
    assert stage.queries(limited, [TEAM], []).refusal.topic == TEAM
    shown = (permit("alice", expires=stage.at + 1_500, users=["bob"]),)
    cursor = stage.queries(limited, [], ["bob"], permits=shown).cursor
    late = stage.queries(limited, [], ["bob"], permits=shown, cursor=cursor, wait_ms=900)
    assert late.refusal.topic == "user:bob"
    expiring = Identity("default", "alice", WALL + stage.at + 500)
    late = stage.queries(expiring, [], ["bob"], cursor=cursor, wait_ms=900)
    assert late.refusal.code == ErrorCode.TOKEN_EXPIRED


def test_no_command_of_a_signed_token_runs_before_the_revocations_have_loaded() -> None:
    stage = AccessStage(ready=False)
    stage.passes(KNOBS.startup_grace_ms)
    result = stage.commands(Revoke("alice"), identity=token("shop"))
    assert (result.refusal.code, stage.replica.chosen) == (ErrorCode.UNAVAILABLE, [])
