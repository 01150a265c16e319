"""A start waits for its actors, and for the zones that it joins."""

from pathlib import Path

import pytest

from presence_actors.actors.control.readiness import Contact, wait_until_ready
from presence_actors.actors.directory import Description
from presence_actors.actors.local.state_folder import (
    ClusterState,
    StateFolder,
    find_secret,
    parse_secret,
    zones_of,
)
from presence_actors.config import ClusterConfig
from presence_actors.core.ids import NodeId, NodeName
from presence_actors.errors import ConfigError, Unavailable, UsageError
from presence_actors.links.connection import SeedInfo


def test_a_start_names_what_it_waits_for_and_gives_up_when_its_time_is_over() -> None:
    told: list[str] = []
    config = ClusterConfig(nodes=1)
    with pytest.raises(Unavailable, match=r"increase --timeout\): worker-0, gateway-0"):
        wait_until_ready(config, list, told.append, timeout_s=0.0)
    assert told == ["worker-0, gateway-0"]


ADDRESS = ("127.0.0.1", 4050)
JOINING = ClusterConfig(zone="b", join=["127.0.0.1:4050"])
SECRET = bytes(range(32))


def described(*seeds: SeedInfo) -> list[Description]:
    """Return one worker description for each seed."""
    return [
        Description(
            name=NodeName(f"b/w{index}"),
            node=NodeId(f"b/w{index}/01"),
            role="worker",
            host="ray-node",
            process_id=1,
            directory_version=1,
            link_address=("127.0.0.1", 1),
            url=None,
            trouble=None,
            seeds=(seed,),
        )
        for index, seed in enumerate(seeds)
    ]


def seed_of(code: str = "", trouble: str = "", *, is_open: bool = False) -> SeedInfo:
    """Return the state of the link to `ADDRESS`."""
    return SeedInfo(address=ADDRESS, name=None, open=is_open, code=code, trouble=trouble)


def test_a_secret_is_read_as_it_is_stored() -> None:
    """Hexadecimal is decoded, with or without a newline. Anything else is used as raw bytes."""
    assert parse_secret(SECRET.hex().encode() + b"\n", "f") == SECRET
    assert parse_secret(b"not hexadecimal, but long enough", "f").startswith(b"not hex")


@pytest.mark.parametrize("text", [b"", b"short", b"00ff" * 4])
def test_a_short_secret_is_refused_without_showing_it(text: bytes) -> None:
    """The error names the file instead."""
    with pytest.raises(ConfigError, match=r"secret-file = 'some/file': must hold at least 16"):
        parse_secret(text, "some/file")


def remember(states: Path, config: ClusterConfig) -> None:
    """Record a cluster that was started from this machine on an external Ray."""
    folder = StateFolder(states / config.zone)
    folder.write(ClusterState(config=config, address="127.0.0.1:1", local_ray=None))
    folder.write_link_secret(SECRET)


def test_the_secret_of_a_local_zone_is_found(tmp_path: Path) -> None:
    """The zone is matched by its link host and its configured link ports."""
    remember(tmp_path, ClusterConfig(link_port=4049))
    assert [folder.path.name for folder in zones_of(tmp_path)] == ["a"]
    assert find_secret(JOINING, tmp_path) == SECRET


@pytest.mark.parametrize(
    "config",
    [
        ClusterConfig(link_port=4051),
        ClusterConfig(link_port=4048),
        ClusterConfig(link_port=4050, link_host="10.0.0.1"),
        ClusterConfig(link_port=4050, zone="b"),
        ClusterConfig(),
    ],
)
def test_a_zone_at_another_address_is_not_matched(tmp_path: Path, config: ClusterConfig) -> None:
    """The error suggests `--secret-file`."""
    remember(tmp_path, config)
    with pytest.raises(UsageError, match=r"no zone .* at 127\.0\.0\.1:4050; .* --secret-file"):
        find_secret(JOINING, tmp_path)


def test_a_damaged_zone_does_not_prevent_joining_another(tmp_path: Path) -> None:
    """The damaged zone is mentioned only if no other zone listens at the address."""
    damaged = tmp_path / "0"
    damaged.mkdir()
    (damaged / "state.json").write_text("{")
    with pytest.raises(UsageError, match=r"no zone .*:4050 \(.*/0/state\.json cannot be read"):
        find_secret(JOINING, tmp_path)
    remember(tmp_path, ClusterConfig(link_port=4050))
    assert find_secret(JOINING, tmp_path) == SECRET


def test_one_open_link_is_contact() -> None:
    """Failures of the other workers do not matter."""
    contact = Contact(JOINING, described(seed_of("late", "no hello"), seed_of(is_open=True)))
    assert contact.missing() == {}
    contact.require_not_refused()


def test_a_link_error_is_reported_once_per_address() -> None:
    """For example, the other zone is not listening yet."""
    trouble = seed_of("unreachable", "127.0.0.1:4050: connection refused")
    contact = Contact(JOINING, described(trouble, trouble))
    assert contact.missing() == {"127.0.0.1:4050": "connection refused"}
    contact.require_not_refused()


def test_there_is_no_contact_before_any_worker_has_reported() -> None:
    """The absence of errors does not imply a link."""
    assert Contact(JOINING, []).missing() == {"127.0.0.1:4050": "no answer"}


def test_a_zone_without_join_addresses_has_no_missing_links() -> None:
    """This is the case for the first zone."""
    assert Contact(ClusterConfig(), described()).missing() == {}


@pytest.mark.parametrize("code", ["version", "cluster", "shards", "proof", "self"])
def test_a_permanent_failure_is_a_refusal(code: str) -> None:
    """The error names the address and the other zone's reason."""
    contact = Contact(JOINING, described(seed_of(), seed_of(code, "this is why")))
    with pytest.raises(UsageError, match=r"cannot join 127\.0\.0\.1:4050: this is why"):
        contact.require_not_refused()


@pytest.mark.parametrize("code", ["unreachable", "late", "silence", "busy", "gone", "superseded"])
def test_a_temporary_failure_is_not_a_refusal(code: str) -> None:
    """The worker retries."""
    Contact(JOINING, described(seed_of(code, "not now"))).require_not_refused()
