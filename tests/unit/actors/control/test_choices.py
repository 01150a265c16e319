"""What the operator of a cluster of 0.5.0 must say before an upgrade touches a node."""

import re

import msgspec
import pytest
from msgspec.structs import replace

from presence_actors.actors.control.change_rules import require_choices, require_meant_to_close
from presence_actors.actors.directory import Description, Inspection
from presence_actors.actors.release import Release
from presence_actors.actors.settings import Secret, Settings
from presence_actors.cli.options.flags import given_options
from presence_actors.cli.options.values import require_same
from presence_actors.config import ClusterConfig
from presence_actors.errors import UsageError
from tests.unit.actors.surveys import link

IDP = {"jwks": "/keys", "issuer": "i", "audience": "a"}
EMAIL = IDP | {"user_claim": "email"}
ACCESS, NETWORK = "name-what-a-token-opens", "protect-ray-and-the-links"


def stored(*, has_key=True, **fields):
    """Return settings as 0.5.0 has stored them."""
    return Settings(
        config=msgspec.convert({"closed": False} | fields, ClusterConfig),
        link_secret=Secret(b"s" * 32),
        token_key=Secret(b"k" * 32) if has_key else None,
        release=Release(version="0.5.0"),
    )


def steps(running, *, host="127.0.0.1", links=(), is_ray_exposed=False, **flags):
    """Return the steps of the changelog that a restart with these flags is refused with."""
    described = Description(
        name="a/w0",
        node="a/w0/1",
        role="worker",
        host=host,
        process_id=1,
        directory_version=1,
        link_address=(host, 4050),
        url=None,
        trouble=None,
    )
    wanted, seats = (
        given_options(**flags).applied_to(running),
        [Inspection(described, None, [*links], [])],
    )
    try:
        require_choices(running, wanted, [None, *seats], is_ray_exposed=is_ray_exposed)
    except UsageError as error:
        return re.findall(r"CHANGELOG\.md#([a-z-]+)", str(error))
    return []


@pytest.mark.parametrize(
    ("running", "step", "choices"),
    [
        (stored(), ACCESS, ["open", "closed"]),
        (stored(has_key=False, jwt_public_keys="/keys"), ACCESS, ["open", "closed"]),
        (stored(has_key=False), "choose-a-key-or-development-mode", ["dev"]),
        (
            stored(closed=True, idp=EMAIL),
            "verify-addresses",
            ["idp_verified_email", "idp_allow_unverified"],
        ),
    ],
)
def test_what_was_open_needs_a_word(running, step, choices):
    assert steps(running) == steps(running, nodes=3) == [step]
    assert [steps(running, **{choice: True}) for choice in choices] == [[]] * len(choices)


@pytest.mark.parametrize(
    "running",
    [
        stored(closed=True),
        stored(has_key=False, idp=IDP | {"open": True}),
        stored(has_key=False, idp=EMAIL | {"verified_email": True}),
    ],
)
def test_what_was_chosen_before_needs_none(running):
    assert steps(running) == []


def test_one_refusal_names_all_that_is_missing():
    found = steps(stored(), host="10.0.0.1", links=[link("a/w1")], is_ray_exposed=True)
    assert found == [ACCESS, NETWORK, NETWORK]


@pytest.mark.parametrize(
    ("situation", "is_refused"),
    [
        ({"links": [link("a/w1"), link("b/w0")]}, False),
        ({"links": [link("a/w1")], "host": "10.0.0.1"}, True),
        ({"links": [link("a/w1")], "link_host": "10.0.0.1"}, True),
        ({"links": [link("a/w1")], "join": ["10.0.0.2:4050"]}, False),
        ({"links": [link("b/w0")], "join": ["10.0.0.2:4050"]}, True),
        ({"links": [replace(link("b/w0"), encrypted=True)], "host": "10.0.0.1"}, False),
        ({"links": [replace(link("b/w0"), can_encrypt=True)], "host": "10.0.0.1"}, False),
    ],
)
def test_tls_is_not_required_while_a_peer_beyond_loopback_lacks_it(situation, is_refused):
    assert steps(stored(closed=True), **situation) == [NETWORK] * is_refused
    assert steps(stored(closed=True), **situation, trusted_network=True) == []


def test_the_default_of_a_new_configuration_closes_no_running_cluster():
    with pytest.raises(UsageError, match="open=True"):
        require_meant_to_close(stored(), ClusterConfig(nodes=3))
    require_meant_to_close(stored(), ClusterConfig(open=True))
    require_meant_to_close(stored(closed=True), ClusterConfig(nodes=3))


def test_up_suggests_no_restart_that_would_choose_for_the_operator():
    running = stored()
    requested = replace(running, config=ClusterConfig())
    with pytest.raises(UsageError, match=r"apply that with: presence restart --rolling$"):
        require_same(running, requested, given_options())
