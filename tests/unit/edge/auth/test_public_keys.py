"""Tokens that are signed with private keys: one's own, and those of an identity provider."""

import asyncio
import base64
import hmac
import json

import jwt
import pytest
from cryptography.hazmat.primitives.asymmetric import ec, ed448, rsa

from presence_actors.core.grants import Grants, Names, Scope
from presence_actors.core.vocabulary import ErrorCode
from presence_actors.edge.auth.claims import TokenRefused
from presence_actors.edge.auth.keys import public_keys
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.errors import ConfigError
from presence_actors.signing.tokens import mint, mint_permit
from tests.key_pairs import ISSUER, KeyPair, jwks, provider
from tests.unit.edge.auth.test_tokens import NOT_VALID

KEY = b"k" * 32
PAIRS = RSA, EC, ED = [KeyPair(name, name) for name in ("RS256", "ES256", "EdDSA")]
OWN, FORGER = KeyPair("own"), KeyPair("EdDSA")
EACH = pytest.mark.parametrize("pair", PAIRS, ids=lambda pair: pair.algorithm)


def loaded(key: bytes | None = None, **settings: object) -> TokenVerifier:
    verifier = TokenVerifier(key, **settings)

    async def load() -> None:
        await verifier.start()
        for cache in verifier._caches:
            while cache._fresh_as_of is None:  # noqa: ASYNC110  # on a busy machine
                await asyncio.sleep(0.01)
        await verifier.stop()

    asyncio.run(load())
    return verifier


@pytest.fixture
def file(tmp_path):
    (tmp_path / "jwks.json").write_bytes(jwks(*PAIRS))
    return tmp_path / "jwks.json"


@pytest.fixture
def everything(file, tmp_path) -> TokenVerifier:
    """A verifier with a secret, its own public key, and a provider."""
    (tmp_path / "own.pem").write_bytes(OWN.public_pem)
    return loaded(KEY, public_keys=str(tmp_path / "own.pem"), idp=provider(file))


@EACH
def test_a_providers_token_identifies_its_bearer_and_opens_nothing(file, pair):
    verifier = loaded(idp=provider(file))
    assert not verifier.is_dev
    for token in (pair.sign(), pair.sign(header={}), pair.sign(aud=["mail", "chat"])):
        identity = verifier.verify(token)
        assert (identity.namespace, identity.user, identity.grants) == (
            "default",
            "alice",
            Grants(),
        )


def test_the_operator_or_the_claims_open_it(file):
    verifier = loaded(idp=provider(file, open=True))
    assert verifier.verify(ED.sign()).grants is None
    assert verifier.verify(ED.sign(users=["bob"])).grants == Grants(users=Names(("bob",)))


def test_it_chooses_neither_its_namespace_nor_its_scopes(file):
    token = ED.sign(ns="bank", scope="presence:read presence:kick")
    identity = loaded(idp=provider(file)).verify(token)
    assert (identity.namespace, identity.scopes, identity.grants) == ("default", (), Grants())
    verifier = loaded(idp=provider(file, namespace="shop", scopes=["presence:kick"]))
    assert (verifier.verify(token).namespace, verifier.verify(token).scopes) == (
        "shop",
        (Scope.KICK,),
    )
    assert verifier.verify(ED.sign(scope=["presence:kick"])).scopes == (Scope.KICK,)
    assert verifier.verify(ED.sign()).scopes == ()


def test_another_claim_can_name_the_user(file):
    verifier = loaded(idp=provider(file, user_claim="email"))
    assert (
        verifier.verify(ED.sign(email="a@shop.example", email_verified=True, sub=None)).user
        == "a@shop.example"
    )
    with pytest.raises(TokenRefused, match="email must be a string"):
        verifier.verify(ED.sign())
    with pytest.raises(TokenRefused, match="email_verified is false"):
        verifier.verify(ED.sign(email="a@shop.example", email_verified=False))


@pytest.mark.parametrize(
    ("claims", "words"),
    [
        ({"iss": ISSUER.rstrip("/")}, f'iss must be "{ISSUER}"'),
        ({"iss": None}, "iss must be"),
        ({"aud": "presence"}, 'aud must be "chat"'),
        ({"aud": ["chat", "presence-permit"]}, "must not have both"),
        ({"iat": None}, "`iat`"),
        ({"exp": 1}, "has expired"),
        ({"iat": -float("inf")}, "not valid"),
        ({"rooms": []}, "$.rooms"),
    ],
)
def test_a_providers_token_is_refused_with_the_claim_that_is_wrong(file, claims, words):
    with pytest.raises(TokenRefused) as refused:
        loaded(idp=provider(file)).verify(ED.sign(**claims))
    assert words in refused.value.message


def test_a_provider_signs_neither_permits_nor_the_app_servers_tokens(everything):
    for iss in (ISSUER, None):
        with pytest.raises(TokenRefused, match="permit is not valid"):
            everything.verify_permit(ED.sign(aud="presence-permit", users=["bob"], iss=iss))
    with pytest.raises(TokenRefused, match="token is not valid"):
        everything.verify(ED.sign(aud="presence", iss=None))
    for token in (ED.sign(), mint("alice", key=KEY), mint("alice", key=OWN.private_pem)):
        assert everything.verify(token).user == "alice"


@EACH
@pytest.mark.parametrize("pem", [True, False])
def test_public_keys_check_the_tokens_and_permits_of_app_servers(file, pair, pem):
    if pem:
        file.write_bytes(b"".join(one.public_pem for one in PAIRS))
    verifier, key = loaded(public_keys=str(file)), pair.private_pem
    identity = verifier.verify(mint("shop", key=key, namespace="a", scopes=[Scope.KICK]))
    assert (identity.namespace, identity.scopes) == ("a", (Scope.KICK,))
    assert "bob" in verifier.verify_permit(mint_permit("al", key=key, users=["bob"])).grants.users
    with pytest.raises(TokenRefused, match="for development, as from a kit without a key"):
        verifier.verify("dev:alice")
    with pytest.raises(ConfigError, match="must be a private key"):
        mint("alice", key=pair.public_pem)


def segment(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def relabelled(pair: KeyPair, header: dict, secret: bytes | None = None) -> str:
    """Return a token with this exact header, signed with the pair or with HMAC."""
    signed = f"{segment(json.dumps(header).encode())}.{pair.sign().split('.')[1]}"
    if secret is not None:
        return f"{signed}.{segment(hmac.digest(secret, signed.encode(), 'sha256'))}"
    signature = jwt.get_algorithm_by_name(pair.algorithm).sign(signed.encode(), pair.private)
    return f"{signed}.{segment(signature)}"


FORGED = {
    "another key with a known kid": FORGER.sign,
    "another key without a kid": lambda: FORGER.sign(header={}),
    "another key with an unknown kid": lambda: FORGER.sign(header={"kid": "../../dev/null"}),
    "its own key in the header": lambda: FORGER.sign(header={"jwk": FORGER.jwk}),
    "addresses in the header": lambda: FORGER.sign(header={"jku": "/keys", "x5u": "/cert"}),
    "alg none": lambda: relabelled(ED, {"alg": "none", "kid": ED.kid}).rpartition(".")[0] + ".",
    "alg a list": lambda: relabelled(ED, {"alg": ["EdDSA"], "kid": ED.kid}),
    "kid a list": lambda: relabelled(ED, {"alg": "EdDSA", "kid": [ED.kid]}),
    "an unknown extension": lambda: relabelled(ED, {"alg": "EdDSA", "crit": ["x"], "x": 1}),
    "the PEM as a secret": lambda: relabelled(
        RSA, {"alg": "HS256", "kid": "RS256"}, RSA.public_pem
    ),
    "the JWKS as a secret": lambda: relabelled(RSA, {"alg": "HS256"}, jwks(*PAIRS)),
    "our PEM as a secret": lambda: relabelled(OWN, {"alg": "HS256"}, OWN.public_pem),
    "another curve's algorithm": KeyPair(EC.kid, "ES384").sign,
    "another curve's name": lambda: relabelled(ED, {"alg": "Ed448", "kid": ED.kid}),
    "the right key with another label": lambda: relabelled(EC, {"alg": "RS256", "kid": EC.kid}),
    "the kid of another key": lambda: EC.sign(header={"kid": RSA.kid}),
    "a signature of zeros": lambda: f"{EC.sign().rpartition('.')[0]}.{segment(bytes(64))}",
    "no signature": lambda: RSA.sign().rpartition(".")[0] + ".",
    "other claims": lambda: f"{ED.sign(sub='b').rpartition('.')[0]}.{ED.sign().split('.')[2]}",
    "our key as the provider's": OWN.sign,
}


@pytest.mark.parametrize("name", FORGED)
def test_s_jwt_alg_no_forgery_passes_a_public_key_or_learns_why(everything, name):
    assert everything.verify(relabelled(ED, {"alg": "EdDSA", "kid": ED.kid})).user == "alice"
    with pytest.raises(TokenRefused) as refused:
        everything.verify(FORGED[name]())
    assert refused.value.code is ErrorCode.UNAUTHORIZED
    assert refused.value.message == NOT_VALID


SIGNERS = {
    **{name: KeyPair("key", name, RSA.private) for name in ("RS384", "RS512", "PS256", "PS512")},
    **{name: KeyPair("key", name) for name in ("ES384", "ES512", "EdDSA")},
    "Ed25519": KeyPair("key"),
    "Ed448": KeyPair("key", private=ed448.Ed448PrivateKey.generate()),
}


@pytest.mark.parametrize("name", SIGNERS)
@pytest.mark.parametrize("form", ["labelled", "unlabelled", "PEM"])
def test_a_provider_may_sign_with_any_usual_algorithm(file, name, form):
    pair = SIGNERS[name]
    jwk = pair.jwk | {"alg": name} if form == "labelled" else pair.jwk
    file.write_bytes(pair.public_pem if form == "PEM" else json.dumps({"keys": [jwk]}).encode())
    token = relabelled(pair, {"alg": name, "kid": pair.kid})
    assert loaded(idp=provider(file)).verify(token).user == "alice"


def test_s_jwt_alg_a_label_binds_an_rsa_key_and_both_names_of_eddsa_are_one(file):
    keys = [RSA.jwk | {"alg": "RS256"}, ED.jwk | {"alg": "Ed25519"}]
    file.write_text(json.dumps({"keys": keys}))
    verifier = loaded(idp=provider(file))
    assert verifier.verify(RSA.sign()).user == verifier.verify(ED.sign()).user == "alice"
    with pytest.raises(TokenRefused, match="token is not valid"):
        verifier.verify(KeyPair(RSA.kid, "PS256", RSA.private).sign())


def test_keys_that_are_weak_broken_or_for_other_uses_are_skipped():
    skipped = [
        KeyPair("short", "RS256", rsa.generate_private_key(65537, 1024)).jwk,  # noqa: S505
        KeyPair("secp256k1", "ES256K", ec.generate_private_key(ec.SECP256K1())).jwk,
        RSA.jwk | {"alg": "RSA-OAEP"},
        RSA.jwk | {"use": "enc"},
        RSA.jwk | {"key_ops": ["encrypt"]},
        RSA.jwk | {"n": 7},
        EC.jwk | {"alg": "RS256"},
        {"kty": "oct", "k": segment(KEY)},
        {},
    ]
    document = json.dumps({"keys": [*skipped, ED.jwk | {"use": "sig", "alg": "EdDSA"}]})
    assert [key.kid for key in public_keys(document.encode())] == [ED.kid]


@pytest.mark.parametrize(
    ("content", "words"),
    [
        (None, "No such file"),
        (b"hello", "neither a JWKS nor"),
        (jwks(), "must have a signing key"),
        (ED.public_pem + ED.private_pem, "has a private key"),
        (json.dumps({"keys": [ED.jwk | {"d": "AA"}]}).encode(), "has a private key"),
    ],
    ids=["missing", "text", "empty", "private PEM", "private JWK"],
)
def test_an_unusable_file_is_reported_before_the_start(tmp_path, content, words):
    if content is not None:
        (tmp_path / "keys").write_bytes(content)
    with pytest.raises(ConfigError, match=words):
        TokenVerifier(None, public_keys=str(tmp_path / "keys")).check_files()


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"idp": provider("keys", issuer="")}, "needs --idp-issuer"),
        ({"idp": provider("keys", audience="")}, "needs --idp-audience"),
        ({"idp": provider("")}, "needs --idp-jwks"),
        ({"idp": provider("keys", audience="presence-permit")}, "audience of permits"),
        ({"idp": provider("keys", namespace="a/b")}, "idp_ns"),
        ({"idp": provider("keys", scopes=["admin"])}, "one of presence:read"),
        ({"idp": provider("keys"), "public_keys": "keys"}, "your own keys"),
        ({"idp": provider("http://login.example/keys")}, "https"),
        ({"public_keys": "https://me:word@login.example/keys"}, "without user and password"),
        ({"public_keys": "https://[/keys"}, "https"),
        ({"old_key": KEY}, "needs --jwt-key-file"),
        ({"key": KEY, "old_key": b"short"}, "jwt_old_key = '5 bytes'"),
        ({"key": ED.public_pem}, "use --jwt-public-keys"),
    ],
)
def test_unsafe_or_incomplete_settings_are_refused(settings, words):
    with pytest.raises(ConfigError, match=words):
        TokenVerifier(**{"key": None} | settings)


def test_two_secrets_are_accepted_during_a_change():
    verifier = TokenVerifier(KEY, old_key=b"o" * 32)
    for key in (KEY, b"o" * 32):
        assert verifier.verify(mint("alice", key=key)).user == "alice"
    with pytest.raises(TokenRefused):
        verifier.verify(mint("alice", key=b"x" * 32))
