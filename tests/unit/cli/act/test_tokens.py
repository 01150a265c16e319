"""`presence token`, `presence permit`, and the options of `presence up` for tokens."""

import pytest
from typer.testing import CliRunner

from presence_actors.actors.cluster import Cluster
from presence_actors.cli.act.gateways import mint_token
from presence_actors.cli.commands import app
from presence_actors.config import IdentityProvider
from presence_actors.core.grants import Action, Grants, Names
from presence_actors.edge.auth.tokens import TokenVerifier
from presence_actors.errors import UsageError
from tests.key_pairs import KeyPair

KEY = b"k" * 32


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PRESENCE_STATE_DIR", str(tmp_path / "states"))
    monkeypatch.delenv("PRESENCE_JWT_KEY", raising=False)
    for name, key in (("key", KEY), ("old", b"o" * 32)):
        (tmp_path / name).write_bytes(key)
        (tmp_path / name).chmod(0o600)
    return tmp_path


def run(line: str) -> str:
    return CliRunner().invoke(app, line.split(), catch_exceptions=False).stdout.strip()


@pytest.mark.slow
def test_the_options_become_patterns_in_a_token_and_names_in_a_permit():
    options = "alice --key-file key --join a* --watch b --say c --watch-user d --id t-1"
    token = TokenVerifier(KEY).verify(run(f"token {options} --patterns"))
    permit = TokenVerifier(KEY).verify_permit(run(f"permit {options}"))
    rest = {"watch": Names(("b",)), "say": Names(("c",)), "users": Names(("d",))}
    assert token.grants == Grants(join=Names(prefixes=("a",)), **rest)
    assert permit.grants == Grants(join=Names(("a*",)), **rest)
    assert token.token_id == permit.token_id == "t-1"
    assert TokenVerifier(KEY, is_open=True).verify(run("token alice --key-file key")).grants is None


@pytest.mark.parametrize("command", ["token", "permit"])
def test_permissions_need_a_key(command):
    with pytest.raises(UsageError, match="key"):
        run(f"{command} alice --join lobby")


@pytest.mark.slow
def test_a_token_is_ephemeral_only_on_request_and_with_a_key():
    verify = TokenVerifier(KEY).verify
    assert verify(run("token alice --key-file key --ephemeral")).ephemeral
    assert not verify(run("token alice --key-file key")).ephemeral
    with pytest.raises(UsageError, match="cannot be ephemeral"):
        run("token alice --ephemeral")


def test_the_client_commands_work_at_a_closed_gateway():
    grants = TokenVerifier(KEY).verify(mint_token("viewer", KEY, "default")).grants
    assert grants.allows(Action.JOIN, "room:lobby")
    assert grants.allows(Action.WATCH, "user:bob")


@pytest.mark.slow
@pytest.mark.ray
def test_the_options_of_up_reach_the_cluster(folder, monkeypatch):
    def start(settings, **_options):
        raise InterruptedError(settings.config, settings.old_token_key)

    def requested(options: str):
        with pytest.raises(InterruptedError) as stopped:
            run(f"up {options}")
        return stopped.value.args

    monkeypatch.setattr(Cluster, "start_with", start)
    config, old = requested("--jwt-key-file key --jwt-old-key-file old --closed")
    assert (config.closed, config.idp, old.value) == (True, None, b"o" * 32)
    for name in ("own.pem", "idp.pem"):
        (folder / name).write_bytes(KeyPair(name).public_pem)
    config, _ = requested(
        "--jwt-public-keys own.pem --idp-jwks idp.pem --idp-issuer login "
        "--idp-audience chat --idp-user-claim email --idp-ns shop --idp-open --idp-scope kick"
    )
    assert config.jwt_public_keys == str(folder / "own.pem")
    assert config.idp == IdentityProvider(
        jwks=str(folder / "idp.pem"),
        issuer="login",
        audience="chat",
        user_claim="email",
        namespace="shop",
        open=True,
        scopes=["presence:kick"],
    )


@pytest.mark.slow
def test_a_profile_is_signed_only_with_a_key_and_where_it_can_show():
    options, verifier = (
        "alice --key-file key --profile name=Al --profile rank=1",
        TokenVerifier(KEY),
    )
    token, permit = run(f"token {options}"), run(f"permit {options} --join a")
    profile = {"name": "Al", "rank": 1}
    assert verifier.verify(token).profile == verifier.verify_permit(permit).profile == profile
    with pytest.raises(UsageError, match="name a room to join"):
        run(f"permit {options} --watch a")
    with pytest.raises(UsageError, match="for development has no profile"):
        run("token alice --profile name=Al")
