"""Tests which seats of a zone with TLS need a key, and the secret that only the zone has."""

import pickle
from pathlib import Path

import pytest

from presence_actors.actors.directory import Seat
from presence_actors.actors.seats.process import _link_tls
from presence_actors.actors.settings import Secret, Settings
from presence_actors.config import ClusterConfig

WORKER, GATEWAY = Seat("a", "worker", 0), Seat("a", "gateway", 0)


def settings(**options: object) -> Settings:
    return Settings(config=ClusterConfig(**options), link_secret=Secret(b"s" * 16))


@pytest.mark.parametrize("inside", [False, True])
def test_a_gateway_needs_the_key_only_for_tls_within_the_zone(inside: bool) -> None:
    zone = settings(link_tls="/certs/a", link_tls_inside=inside)
    assert _link_tls(zone, WORKER).folder == Path("/certs/a")
    assert _link_tls(zone, GATEWAY).folder == (Path("/certs/a") if inside else None)
    assert _link_tls(settings(), WORKER) is None


def test_all_actors_of_a_zone_get_its_secret_and_no_other_zone_does() -> None:
    zone, other = settings(link_tls="/certs/a"), settings(link_tls="/certs/b")
    through_ray = pickle.loads(pickle.dumps(zone))  # noqa: S301  # our own bytes
    tls = _link_tls(zone, WORKER)
    assert _link_tls(through_ray, GATEWAY).zone_secret == tls.zone_secret
    assert _link_tls(other, WORKER).zone_secret != tls.zone_secret
    assert repr(tls.zone_secret) not in repr(tls) + repr(zone)
