"""The permissions of login tokens, and permits."""

import time
import uuid

import jwt
import pytest

from presence_actors.core.grants import Action, Grants, Names, Scope
from presence_actors.core.limits import CLIENT_FRAME_BYTES_MAX, PERMISSION_MS_MAX
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.errors import UsageError
from presence_actors.signing.tokens import mint, mint_permit

KEY = b"k" * 32
VERIFIER = TokenVerifier(KEY)
BOTH = pytest.mark.parametrize(
    ("aud", "verify"),
    [("presence", VERIFIER.verify), ("presence-permit", VERIFIER.verify_permit)],
    ids=["token", "permit"],
)


def signed(aud: object = "presence", *, age_s: int = 0, life_s: int = 600, **claims: object) -> str:
    iat = int(time.time()) - age_s
    return jwt.encode({"sub": "alice", "aud": aud, "iat": iat, "exp": iat + life_s} | claims, KEY)


def test_a_token_opens_what_its_patterns_name():
    rooms = {"join": ["room:team:*"], "watch": ["news", "a*b"], "say": ["Zoe\u0308"]}
    assert VERIFIER.verify(signed(rooms=rooms, users=["team:*", "Zoe\u0308"])).grants == Grants(
        join=Names(prefixes=("team:",)),
        watch=Names(("a*b", "news")),
        say=Names(("Zo\u00eb",)),
        users=Names(("Zo\u00eb",), ("team:",)),
    )


def test_an_open_gateway_opens_everything_only_to_a_token_with_neither_claim():
    verifier = TokenVerifier(KEY, is_open=True)
    assert verifier.verify(signed()).grants is None
    for empty in (signed(rooms={}), signed(users=[]), mint("alice", key=KEY, join=[])):
        assert verifier.verify(empty).grants == Grants()


def test_by_default_such_a_token_opens_nothing_unless_it_may_read():
    assert VERIFIER.verify(signed()).grants == Grants()
    assert VERIFIER.verify(signed(scope=Scope.KICK)).grants == Grants()
    assert VERIFIER.verify(signed(scope=Scope.READ)).grants is None
    named = Grants(users=Names(("bob",)))
    assert VERIFIER.verify(signed(scope=Scope.READ, users=["bob"])).grants == named


@BOTH
@pytest.mark.parametrize(
    ("claims", "words"),
    [
        ({"rooms": None}, "$.rooms"),
        ({"rooms": ["lobby"]}, "$.rooms"),
        ({"rooms": {"jion": ["lobby"]}}, "`jion` - at `$.rooms`"),
        ({"rooms": {"join": "lobby"}}, "$.rooms.join"),
        ({"rooms": {"say": ["a", ""]}}, "rooms.say[1] is empty"),
        ({"rooms": {"watch": ["user:bob"]}}, "rooms.watch[0] 'user:bob' is a user topic"),
        ({"users": None}, "$.users"),
        ({"users": "*"}, "$.users"),
        ({"users": [7]}, "$.users[0]"),
        ({"users": ["a\nb"]}, "users[0] has a control character"),
    ],
)
def test_a_malformed_claim_is_refused_by_name(aud, verify, claims, words):
    with pytest.raises(TokenRefused) as refused:
        verify(signed(aud, **claims))
    assert refused.value.code is ErrorCode.UNAUTHORIZED
    assert words in refused.value.message


@BOTH
def test_permissions_live_at_most_30_days_from_their_issue(aud, verify):
    most_s = PERMISSION_MS_MAX // 1_000
    verify(signed(aud, users=["bob"], age_s=most_s - 600, life_s=most_s))
    with pytest.raises(TokenRefused, match="at most 30 days"):
        verify(signed(aud, users=["bob"], age_s=most_s - 600, life_s=most_s + 1))
    with pytest.raises(TokenRefused, match="has expired"):
        verify(signed(aud, users=["bob"], age_s=601))


@BOTH
@pytest.mark.parametrize(("jti", "token_id"), [("t-1", "t-1"), (7, "7"), (None, ""), ([], "")])
def test_the_id_and_the_time_of_issue_are_kept_for_revocations(aud, verify, jti, token_id):
    verified = verify(signed(aud, users=[], jti=jti, age_s=100))
    assert verified.token_id == token_id
    assert verified.expires - verified.issued == 600_000


def test_the_names_of_a_permit_are_literal():
    permit = VERIFIER.verify_permit(
        mint_permit("alice", key=KEY, namespace="shop", join=["team:*"], users=["*"], token_id="p")
    )
    assert (permit.namespace, permit.user, permit.token_id) == ("shop", "alice", "p")
    assert permit.grants == Grants(join=Names(("team:*",)), users=Names(("*",)))
    assert not permit.grants.allows(Action.WATCH, "user:bob")


def test_a_permit_is_no_login_and_a_login_is_no_permit():
    with pytest.raises(TokenRefused, match='aud must be "presence",'):
        VERIFIER.verify(mint_permit("alice", key=KEY, join=["lobby"]))
    with pytest.raises(TokenRefused, match='aud must be "presence-permit",'):
        VERIFIER.verify_permit(mint("alice", key=KEY, join=["lobby"]))
    for verify in (VERIFIER.verify, VERIFIER.verify_permit):
        with pytest.raises(TokenRefused, match="must not have both"):
            verify(signed(["presence", "presence-permit"], users=["bob"]))


def test_a_permit_needs_a_claim_and_the_right_key():
    with pytest.raises(TokenRefused, match="neither rooms nor users"):
        VERIFIER.verify_permit(signed("presence-permit"))
    with pytest.raises(TokenRefused, match=r"^the permit is not valid .*backend's key$"):
        VERIFIER.verify_permit(mint_permit("alice", key=b"x" * 32, join=["lobby"]))


def test_a_permit_for_a_thousand_friends_fits_a_frame():
    friends = [str(uuid.UUID(int=number)) for number in range(2_000)]
    permit = mint_permit("alice", key=KEY, users=friends[:1_000])
    assert len(permit) < CLIENT_FRAME_BYTES_MAX
    assert VERIFIER.verify_permit(permit).grants.users.exact == tuple(friends[:1_000])
    with pytest.raises(UsageError, match="several permits"):
        mint_permit("alice", key=KEY, users=friends)


def test_development_mode_says_that_permissions_need_a_key():
    with pytest.raises(TokenRefused, match="no key for permits"):
        TokenVerifier(None).verify_permit(mint_permit("alice", key=KEY, join=["lobby"]))
    with pytest.raises(UsageError, match="give a key"):
        mint("alice", key=None, join=["lobby"])


def test_permissions_that_a_gateway_would_refuse_are_not_minted():
    with pytest.raises(UsageError, match="30 days"):
        mint("alice", key=KEY, users=[], ttl_ms=PERMISSION_MS_MAX + 1_000)
    with pytest.raises(UsageError, match=r"rooms.join\[0\] is empty"):
        mint("alice", key=KEY, join=[""])
    with pytest.raises(UsageError, match="opens nothing"):
        mint_permit("alice", key=KEY)
    with pytest.raises(UsageError, match="list of names"):
        mint("alice", key=KEY, join="team:*")


@BOTH
def test_only_our_own_claim_is_a_profile_and_a_bad_one_is_named(aud, verify):
    assert verify(signed(aud, users=[], profile={"name": "Al"}, name="Al")).profile is None
    assert verify(signed(aud, users=[], presence_profile={"name": "Al"})).profile == {"name": "Al"}
    for profile, words in (("Al", "presence_profile"), ({"a": "x" * 505}, "at most 512")):
        with pytest.raises(TokenRefused, match=words):
            verify(signed(aud, users=[], presence_profile=profile))
