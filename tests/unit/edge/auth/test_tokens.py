"""Verifying and minting tokens, with a corpus of forged ones."""

import base64
import hashlib
import hmac
import json
import re
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from presence_actors.core.grants import Scope
from presence_actors.core.vocabulary import ErrorCode, Identity
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.errors import ConfigError, UsageError
from presence_actors.signing.names import Prefix
from presence_actors.signing.tokens import mint, mint_permit
from tests.project_files import ROOT, text_of

KEY = b"k" * 32
#: A time in the past and one in the future, in seconds, that no run of these tests reaches.
PAST, FUTURE = 1_000_000_000, 4_000_000_000
CLAIMS: dict[str, object] = {"sub": "alice", "aud": "presence", "iat": PAST, "exp": FUTURE}
PUBLIC_KEY = b"""-----BEGIN PUBLIC KEY-----
MFwwDQYJKoZIhvcNAQEBBQADSwAwSAJBAK3yvxNLlHoP2ye5fFb0RSxkTIjwmqxt
HD1ATGYDyUmU4Xq3WSDtjnEwWxU0LPxYWBDPYlHKqVNiJ1cSuS2jXq8CAwEAAQ==
-----END PUBLIC KEY-----
"""


def encoded(part: object) -> str:
    """Encode one segment of a token."""
    text = part if isinstance(part, str) else json.dumps(part)
    return base64.urlsafe_b64encode(text.encode()).rstrip(b"=").decode()


def forge(
    claims: object, *, header: object = None, key: bytes = KEY, digest: str = "sha256"
) -> str:
    """Build a token by hand, so that it can be invalid in any way."""
    signed = f"{encoded(header or {'alg': 'HS256', 'typ': 'JWT'})}.{encoded(claims)}"
    signature = hmac.new(key, signed.encode(), getattr(hashlib, digest)).digest()
    return f"{signed}.{base64.urlsafe_b64encode(signature).rstrip(b'=').decode()}"


def without(claim: str) -> dict[str, object]:
    """Return the default claims without this one."""
    return {name: value for name, value in CLAIMS.items() if name != claim}


def refusal(token: str, verifier: TokenVerifier | None = None) -> TokenRefused:
    """Return the error with which a token is refused."""
    with pytest.raises(TokenRefused) as refused:
        (verifier or TokenVerifier(KEY)).verify(token)
    return refused.value


def test_a_token_identifies_its_bearer() -> None:
    """User, namespace and expiry come from the claims."""
    identity = TokenVerifier(KEY, is_open=True).verify(forge({**CLAIMS, "ns": "shop-1"}))
    assert identity == Identity("shop-1", "alice", FUTURE * 1_000, issued=PAST * 1_000)


def test_a_token_without_a_namespace_is_of_the_default_one() -> None:
    """A single-tenant app can ignore namespaces."""
    assert TokenVerifier(KEY).verify(forge(CLAIMS)).namespace == "default"


def test_the_claim_ephemeral_must_be_a_boolean() -> None:
    assert "ephemeral" in refusal(forge({**CLAIMS, "ephemeral": "yes"})).message


def test_a_user_has_one_spelling() -> None:
    """Names are normalised, so two Unicode forms of a name are one user."""
    token = forge({**CLAIMS, "sub": "Zoe\u0308"})
    assert TokenVerifier(KEY).verify(token).user == "Zo\u00eb"


def test_a_minted_token_is_accepted() -> None:
    before = time.time()
    identity = TokenVerifier(KEY).verify(mint("alice", key=KEY, ttl_ms=60_000, namespace="shop"))
    assert (identity.namespace, identity.user) == ("shop", "alice")
    assert identity.expires is not None
    assert abs(identity.expires / 1_000 - (before + 60)) < 30


def test_headers_that_point_to_keys_are_not_looked_at() -> None:
    """Such keys are neither fetched nor trusted. Only the configured key counts."""
    header = {
        "alg": "HS256",
        "kid": "../../dev/null",
        "jku": "http://evil.example/keys",
        "x5u": "http://evil.example/cert",
        "jwk": {"kty": "oct", "k": encoded("other")},
    }
    assert TokenVerifier(KEY).verify(forge(CLAIMS, header=header)).user == "alice"
    refusal(forge(CLAIMS, header=header, key=b"other"))
    refusal(forge(CLAIMS, header=header, key=b""))


FORGED: dict[str, Callable[[], str]] = {
    "nothing": lambda: "",
    "no token": lambda: "hello",
    "two parts": lambda: forge(CLAIMS).rpartition(".")[0],
    "no signature": lambda: forge(CLAIMS).rpartition(".")[0] + ".",
    "four parts": lambda: forge(CLAIMS) + ".a",
    "no base64": lambda: "a.b!.c",
    "not ASCII": lambda: forge(CLAIMS) + "ä",
    "another key": lambda: forge(CLAIMS, key=b"x" * 32),
    "alg none": lambda: forge(CLAIMS, header={"alg": "none"}),
    "alg none, unsigned": lambda: forge(CLAIMS, header={"alg": "none"}).rpartition(".")[0] + ".",
    "alg nOnE": lambda: forge(CLAIMS, header={"alg": "nOnE"}),
    "alg absent": lambda: forge(CLAIMS, header={"typ": "JWT"}),
    "alg a list": lambda: forge(CLAIMS, header={"alg": ["HS256"]}),
    "alg HS512": lambda: forge(CLAIMS, header={"alg": "HS512"}, digest="sha512"),
    "alg HS384": lambda: forge(CLAIMS, header={"alg": "HS384"}, digest="sha384"),
    "alg RS256, signed with the key": lambda: forge(CLAIMS, header={"alg": "RS256"}),
    "a public key as the secret": lambda: forge(CLAIMS, key=PUBLIC_KEY),
    "alg hs256": lambda: forge(CLAIMS, header={"alg": "hs256"}),
    "claims of another token": lambda: ".".join(
        [
            forge(CLAIMS).split(".")[0],
            encoded({**CLAIMS, "sub": "admin"}),
            forge(CLAIMS).split(".")[2],
        ]
    ),
}

NOT_VALID = (
    "the token is not valid for this gateway: "
    "it is malformed, unsigned, or signed with another key; check the backend's key"
)

#: Invalid claims for correctly signed tokens, each with a fragment of the expected error.
WRONG: dict[str, tuple[object, str]] = {
    "no sub": (without("sub"), "sub"),
    "no iat": (without("iat"), "iat"),
    "no exp": (without("exp"), "exp"),
    "no aud": (without("aud"), "aud"),
    "another aud": ({**CLAIMS, "aud": "payments"}, 'aud must be "presence"'),
    "other auds": ({**CLAIMS, "aud": ["payments", "presences"]}, "a list with it"),
    "not yet valid": ({**CLAIMS, "nbf": FUTURE}, "nbf is in the future"),
    "issued in the future": ({**CLAIMS, "iat": FUTURE}, "iat or nbf is in the future"),
    "milliseconds": ({**CLAIMS, "exp": FUTURE * 1_000}, "not milliseconds"),
    "a sub that is a number": ({**CLAIMS, "sub": 7}, "$.sub"),
    "a sub that is empty": ({**CLAIMS, "sub": ""}, "sub is empty"),
    "a sub with a new line": ({**CLAIMS, "sub": "a\nb"}, "control character"),
    "a sub that is too long": ({**CLAIMS, "sub": "x" * 129}, "sub has 129 characters"),
    "an exp that is a text": ({**CLAIMS, "exp": str(FUTURE)}, "$.exp"),
    "an iat that is true": ({**CLAIMS, "iat": True}, "$.iat"),
    "an exp that is null": ({**CLAIMS, "exp": None}, "$.exp"),
    "an exp that is infinite": (json.dumps({**CLAIMS, "exp": float("inf")}), "JSON"),
    "an exp that is NaN": (json.dumps({**CLAIMS, "exp": float("nan")}), "JSON"),
    "an exp beyond all": ({**CLAIMS, "exp": 10**30}, "seconds since 1970"),
    "an iat that is a text": ({**CLAIMS, "iat": str(PAST)}, "$.iat"),
    "a namespace that is a path": ({**CLAIMS, "ns": "a/b"}, "ns must be"),
    "a namespace that is empty": ({**CLAIMS, "ns": ""}, "ns must be"),
    "a namespace that is a number": ({**CLAIMS, "ns": 7}, "$.ns"),
    "a namespace that is too long": ({**CLAIMS, "ns": "x" * 65}, "ns must be"),
    "a scope that is a list": ({**CLAIMS, "scope": ["presence:kick"]}, "$.scope"),
    "a scope that is null": ({**CLAIMS, "scope": None}, "$.scope"),
    "claims that are a list": ([CLAIMS], "object"),
    "claims that are no JSON": ("{", "truncated"),
    "claims nested beyond all": ("[" * 3_000, ""),
}


@pytest.mark.parametrize("name", FORGED)
def test_s_jwt_alg_a_forged_token_is_refused_and_does_not_learn_why(name: str) -> None:
    """All forgeries get the same message."""
    refused = refusal(FORGED[name]())
    assert refused.code is ErrorCode.UNAUTHORIZED
    assert str(refused) == NOT_VALID


@pytest.mark.parametrize("name", WRONG)
def test_a_token_that_we_signed_is_refused_with_the_claim_that_is_wrong(name: str) -> None:
    """The detail requires the right key. With another key, the message is the generic one."""
    claims, words = WRONG[name]
    refused = refusal(forge(claims))
    assert refused.code is ErrorCode.UNAUTHORIZED
    assert str(refused).startswith("the token has the right signature, but ")
    assert words in str(refused)
    assert str(refusal(forge(claims, key=b"x" * 32))) == NOT_VALID


def test_a_token_may_be_for_several_services() -> None:
    """RFC 7519, section 4.1.3."""
    token = forge({**CLAIMS, "aud": ["payments", "presence"]})
    assert TokenVerifier(KEY).verify(token).user == "alice"


def test_a_trailing_newline_in_the_key_is_optional() -> None:
    """The issuer and the gateway may each read the key file with or without it."""
    for ours in (KEY, KEY + b"\n"):
        for theirs in (KEY, KEY + b"\n"):
            assert TokenVerifier(ours).verify(forge(CLAIMS, key=theirs)).user == "alice"
        refusal(forge(CLAIMS, key=KEY + b"\n\n"), TokenVerifier(ours))


def test_a_random_key_may_end_with_a_newline() -> None:
    """One in 256 keys from `secrets.token_bytes(32)` does."""
    key = KEY[:31] + b"\n"
    assert TokenVerifier(key).verify(forge(CLAIMS, key=key)).user == "alice"


@pytest.mark.parametrize("claim", ["iat", "nbf"])
def test_the_clock_of_the_issuer_may_be_a_few_seconds_ahead(claim: str) -> None:
    """Otherwise a client that uses a new token at once would be refused permanently."""
    now = int(time.time())
    assert TokenVerifier(KEY).verify(forge({**CLAIMS, claim: now + 5})).user == "alice"
    assert refusal(forge({**CLAIMS, claim: now + 60})).code is ErrorCode.UNAUTHORIZED


def test_expiry_is_reported_only_for_a_valid_signature() -> None:
    """The bearer can then get a new token, and a forger learns nothing."""
    assert refusal(forge({**CLAIMS, "exp": PAST})).code is ErrorCode.TOKEN_EXPIRED
    forged = refusal(forge({**CLAIMS, "exp": PAST}, key=b"x" * 32))
    assert forged.code is ErrorCode.UNAUTHORIZED


def test_an_issuer_is_demanded_where_one_is_configured() -> None:
    """Otherwise `iss` is ignored."""
    ours = TokenVerifier(KEY, issuer="shop")
    assert ours.verify(forge({**CLAIMS, "iss": "shop"})).user == "alice"
    assert ours.verify(mint("alice", key=KEY, issuer="shop")).user == "alice"
    for claims in (CLAIMS, {**CLAIMS, "iss": "other"}, {**CLAIMS, "iss": ["shop"]}):
        assert refusal(forge(claims), ours).code is ErrorCode.UNAUTHORIZED
    assert TokenVerifier(KEY).verify(forge({**CLAIMS, "iss": "other"})).user == "alice"


def test_scopes_come_from_the_scope_claim() -> None:
    """Scopes of other services grant nothing."""
    claims = {**CLAIMS, "scope": "mail:send presence:publish presence:kick kick"}
    identity = TokenVerifier(KEY).verify(forge(claims))
    assert identity.scopes == (Scope.KICK, Scope.PUBLISH)
    minted = mint("shop", key=KEY, scopes=[Scope.INTENT, Scope.READ])
    assert TokenVerifier(KEY).verify(minted).scopes == (Scope.READ, Scope.INTENT)


@pytest.mark.parametrize("scope", ["", " ", "kick", "presence:*", "presence:kick\tpresence:read"])
def test_unknown_scopes_grant_nothing(scope: str) -> None:
    """The token still identifies its bearer."""
    assert TokenVerifier(KEY).verify(forge({**CLAIMS, "scope": scope})).scopes == ()
    assert TokenVerifier(KEY).verify(mint("alice", key=KEY)).scopes == ()


def test_at_an_open_gateway_an_app_server_may_do_everything() -> None:
    """Its prefix differs from that of users, so that no user gets scopes by mistake."""
    verifier = TokenVerifier(None)
    assert mint("shop", key=None, scopes=[Scope.KICK]) == "dev-server:shop"
    assert verifier.verify("dev-server:shop").scopes == tuple(Scope)
    assert verifier.verify("dev:shop").scopes == ()
    assert refusal("dev-server:", verifier).code is ErrorCode.UNAUTHORIZED


def test_a_short_key_is_refused() -> None:
    """A key shorter than the hash could be guessed. The error does not reveal the key."""
    short = b"secret" * 5
    for use in (lambda: TokenVerifier(short), lambda: mint("alice", key=short)):
        with pytest.raises(ConfigError) as refused:
            use()
        assert refused.value.knob == "jwt_key"
        assert "30 bytes" in str(refused.value)
        assert "secret" not in str(refused.value)


def test_an_open_gateway_accepts_any_name() -> None:
    """`dev:alice` identifies alice, and never expires."""
    verifier = TokenVerifier(None)
    assert verifier.is_dev
    assert not TokenVerifier(KEY).is_dev
    assert verifier.verify("dev:alice") == Identity("default", "alice")  # type: ignore[arg-type]
    assert verifier.verify(mint("alice", key=None)).user == "alice"


@pytest.mark.parametrize("token", ["", "alice", "DEV:alice", " dev:alice", forge(CLAIMS)])
def test_an_open_gateway_explains_its_token_format(token: str) -> None:
    """A signed token there is a configuration mistake."""
    refused = refusal(token, TokenVerifier(None))
    assert refused.code is ErrorCode.UNAUTHORIZED
    assert "dev:NAME" in str(refused)


@pytest.mark.parametrize("name", ["", "a\nb", "x" * 129])
def test_an_open_gateway_keeps_the_rules_for_names(name: str) -> None:
    assert refusal(f"dev:{name}", TokenVerifier(None)).code is ErrorCode.UNAUTHORIZED


def test_a_token_that_could_never_be_valid_is_not_minted() -> None:
    """The error is raised where the mistake is made."""
    with pytest.raises(UsageError, match="empty"):
        mint("", key=KEY)
    with pytest.raises(UsageError, match="namespace"):
        mint("alice", key=KEY, namespace="a/b")
    with pytest.raises(UsageError, match="1s"):
        mint("alice", key=KEY, ttl_ms=999)
    with pytest.raises(UsageError, match="give a key"):
        mint("alice", key=None, namespace="shop")


@pytest.mark.slow
@given(st.text() | st.tuples(st.text(), st.text(), st.text()).map(".".join))
def test_any_text_is_refused_in_the_same_way(token: str) -> None:
    """No token causes an unexpected exception."""
    assert refusal(token).code is ErrorCode.UNAUTHORIZED


@pytest.mark.slow
@given(st.dictionaries(st.sampled_from(["alg", "typ", "kid", "crit", "b64", "x"]), st.text()))
def test_any_header_is_refused_or_harmless(header: dict[str, str]) -> None:
    """Nothing in a header makes a token of another key valid."""
    refusal(forge(CLAIMS, header=header, key=b"x" * 32))


def test_the_lines_of_the_documents_make_a_token(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    recipe = re.search(
        r"```python\n(import time.*?)```", text_of(ROOT / "docs/tokens.md"), re.DOTALL
    )
    assert recipe is not None
    file = tmp_path / "token.key"
    file.write_text("0123456789abcdef" * 4 + "\n")
    monkeypatch.chdir(tmp_path)
    lines: dict[str, Callable[[str], str]] = {}
    exec(recipe[1], lines)  # noqa: S102  # our own document
    identity = TokenVerifier(file.read_bytes()).verify(lines["token_of"]("Zoë"))
    assert (identity.user, identity.namespace, identity.scopes) == ("Zoë", "default", ())


def test_a_token_that_is_too_long_is_told_its_size() -> None:
    token = forge({**CLAIMS, "x": "y" * 9_000})
    with pytest.raises(TokenRefused, match=f"has {len(token)} characters; at most 8192"):
        TokenVerifier(KEY).verify(token)


def test_a_token_or_a_permit_names_the_rooms_that_an_invisible_user_keeps() -> None:
    verifier = TokenVerifier(KEY)
    keeps = verifier.verify(mint("eve", key=KEY, keep=[Prefix("table-"), "room:hall"])).keeps
    assert [name in keeps for name in ("table-1", "hall", "lobby")] == [True, True, False]
    assert verifier.verify(mint("eve", key=KEY)).keeps is None
    permit = mint_permit("eve", key=KEY, join=["a", "b"], keep=["a"])
    assert [name in verifier.verify_permit(permit).keeps for name in "ab"] == [True, False]
    with pytest.raises(UsageError, match="keeps 'b', but does not open it"):
        mint_permit("eve", key=KEY, join=["a"], keep=["b"])
    with pytest.raises(UsageError, match="keep is one string"):
        mint("eve", key=KEY, keep="table")


def test_the_rooms_in_which_she_stays_visible_are_patterns_only_in_a_token() -> None:
    verifier = TokenVerifier(KEY)
    token = verifier.verify(mint("eve", key=KEY, keep=["hall"], visible_in=[Prefix("t")]))
    assert [name in token.visible_in for name in ("t*", "t1", "hall")] == [True, True, False]
    assert "t1" not in token.grants.join
    permit = verifier.verify_permit(mint_permit("eve", key=KEY, join=["t*"], visible_in=["t*"]))
    assert [name in permit.visible_in for name in ("t*", "t1")] == [True, False]
    assert verifier.verify(mint("eve", key=KEY, keep=["hall"])).visible_in is None
    with pytest.raises(UsageError, match="shows her in 'b', but does not open it"):
        mint_permit("eve", key=KEY, join=["a"], visible_in=["b"])
    with pytest.raises(UsageError, match="for development has no keep and no visible_in"):
        mint("eve", key=None, visible_in=["b"])


def test_only_a_backends_token_is_kept_and_it_still_expires(monkeypatch) -> None:
    verifier, backends = TokenVerifier(KEY), forge({**CLAIMS, "scope": "presence:read"})
    for token in (backends, backends, forge(CLAIMS)):
        assert verifier.verify(token).user == "alice"
    assert [*verifier._of_backends] == [backends]
    monkeypatch.setattr(time, "time", lambda: FUTURE)
    assert refusal(backends, verifier).code is ErrorCode.TOKEN_EXPIRED
