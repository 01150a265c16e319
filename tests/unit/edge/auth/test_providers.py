"""The tokens of well-known identity providers, with the options that the documents give."""

import asyncio
import time

import jwt
import pytest

from presence_actors.cli.options.flags import given_options
from presence_actors.core.grants import Grants, Scope
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.errors import ConfigError
from presence_actors.signing.tokens import mint, mint_permit
from tests.key_pairs import KeyPair, jwks, provider
from tests.project_files import ROOT

PAIR, SECRET, OWN = KeyPair("one", "ES256"), b"s" * 40, b"k" * 32
COGNITO = {"iss": "https://cognito-idp.REGION.amazonaws.com/POOL"}
ENTRA = {"iss": "https://login.microsoftonline.com/TENANT/v2.0", "aud": "CLIENT_ID", "sub": "x"}
OKTA = {"iss": "https://DOMAIN/oauth2/default", "aud": "api://default"}
SUPABASE = {"iss": "https://PROJECT.supabase.co/auth/v1", "aud": "authenticated"}
#: (the line of the table, the claims besides `sub` and the times, whether they allow kicks)
SHAPES = [
    ("Clerk", {"iss": "https://FRONTEND_API", "azp": "PAGE_ORIGIN", "sid": "sess_1"}, False),
    (
        "Cognito, access token",
        COGNITO | {"client_id": "CLIENT_ID", "scope": "openid RESOURCE_SERVER/kick"},
        True,
    ),
    ("Cognito, ID token", COGNITO | {"aud": "CLIENT_ID", "email_verified": False}, False),
    ("Entra ID, v2.0", ENTRA | {"oid": "alice", "roles": ["presence:kick"]}, True),
    ("Entra ID, v2.0", ENTRA | {"oid": "alice", "scp": "presence:kick"}, False),
    ("Firebase", {"iss": "https://securetoken.google.com/PROJECT", "aud": "PROJECT"}, False),
    ("Google", {"iss": "https://accounts.google.com", "aud": "CLIENT_ID"}, False),
    ("Google", {"iss": "accounts.google.com", "aud": "CLIENT_ID"}, False),
    ("Okta", OKTA | {"scp": ["openid", "presence:kick", "presence:forget"]}, True),
    ("Supabase", SUPABASE | {"role": "authenticated"}, False),
    ("Supabase, legacy secret", SUPABASE | {"role": "authenticated"}, False),
]


def signed(claims: dict, *, shared: bool = True) -> str:
    now = int(time.time())
    claims = {"sub": "alice", "iat": now, "exp": now + 600} | claims
    return jwt.encode(claims, SECRET) if shared else PAIR.sign(**{"aud": None} | claims)


def documented(name: str) -> dict[str, str]:
    """Return the options in a provider's line, with a file in place of the keys' address."""
    lines = (ROOT / "docs" / "tokens.md").read_text().splitlines()
    [line] = [line for line in lines if line.startswith(f"| {name} |")]
    keys, issuer, audience, further = (cell.strip(" `") for cell in line.split("|")[2:-1])
    pairs = (flag.split() for flag in further.split("--")[1:])
    options = {"idp_jwks": keys and "KEYS", "idp_issuer": issuer, "idp_audience": audience}
    return options | {flag.replace("-", "_"): value for flag, value in pairs}


def sharing(**settings: object) -> TokenVerifier:
    idp = provider("", issuer=SUPABASE["iss"], audience=SUPABASE["aud"], **settings)
    return TokenVerifier(OWN, idp=idp, idp_key=SECRET)


@pytest.mark.parametrize(("name", "claims", "kicks"), SHAPES)
def test_each_provider_gets_in_with_its_documented_line(name, claims, kicks, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for file, content in (("KEYS", jwks(PAIR)), ("FILE", SECRET)):
        (tmp_path / file).write_bytes(content)
        (tmp_path / file).chmod(0o600)
    settings = given_options(**documented(name), idp_scope="kick").settings()
    verifier = TokenVerifier.of(settings.config, *settings.token_keys)
    assert asyncio.run(verifier.probe()) == []
    shared = settings.idp_key is not None
    identity = verifier.verify(signed(claims, shared=shared))
    assert (identity.user, identity.grants) == ("alice", Grants())
    assert identity.scopes == ((Scope.KICK,) if kicks else ())
    for claim in ("iss", settings.config.idp.audience_claim):
        with pytest.raises(TokenRefused, match=f"{claim} must be"):
            verifier.verify(signed(claims | {claim: "another"}, shared=shared))


def test_several_audiences_and_claims_of_scopes_count():
    verifier = sharing(other_audiences=["app"], scope_claims=["scp", "roles"], scopes=list(Scope))
    claims = {"aud": "app", "scp": "openid presence:read", "roles": ["presence:kick"]}
    assert {*verifier.verify(signed(SUPABASE | claims)).scopes} == {Scope.READ, Scope.KICK}
    with pytest.raises(TokenRefused, match="--idp-audience-claim"):
        verifier.verify(signed({"iss": SUPABASE["iss"], "azp": "app"}))


def test_a_providers_secret_signs_only_the_logins_of_its_users():
    verifier = sharing()
    assert verifier.verify(mint("shop", key=OWN)).user == "shop"
    anon = jwt.encode({"iss": "supabase", "role": "anon", "iat": 1, "exp": 2**32}, SECRET)
    for token in (mint("shop", key=SECRET), anon, PAIR.sign(**SUPABASE)):
        with pytest.raises(TokenRefused):
            verifier.verify(token)
    with pytest.raises(TokenRefused, match="permit is not valid"):
        verifier.verify_permit(mint_permit("alice", key=SECRET, users=["bob"]))
    with pytest.raises(ConfigError, match="must differ"):
        TokenVerifier(SECRET, idp=provider(""), idp_key=SECRET)
    with pytest.raises(ConfigError, match="needs --idp-issuer"):
        TokenVerifier(None, idp_key=SECRET)


@pytest.mark.parametrize(
    ("claim", "proof"),
    [("email", "email_verified"), ("email", "xms_edov"), ("phone_number", "phone_number_verified")],
)
def test_an_address_names_a_user_only_if_it_is_verified(claim, proof):
    strict, lenient = sharing(user_claim=claim), sharing(user_claim=claim, allow_unverified=True)
    claims = SUPABASE | {claim: "hers"}
    for no in (False, "false", "False", 0, "0"):
        with pytest.raises(TokenRefused, match=f"{proof} is false"):
            lenient.verify(signed(claims | {"email_verified": True} | {proof: no}))
    for yes in (True, "true", "1"):
        assert strict.verify(signed(claims | {proof: yes})).user == "hers"
    assert lenient.verify(signed(claims)).user == "hers"
    with pytest.raises(TokenRefused, match="must be true; see CHANGELOG"):
        strict.verify(signed(claims))


def test_a_verified_email_can_be_required_of_any_user():
    with pytest.raises(TokenRefused, match="email_verified must be true"):
        sharing(verified_email=True).verify(signed(SUPABASE))
