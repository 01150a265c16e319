"""The real-time player, on a small cluster without Ray."""

import asyncio
import secrets
import signal
import socket
import sys
import time
from collections.abc import Iterator
from functools import partial
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from presence_actors.actors.directory import LinkSample
from presence_actors.config import Knobs
from presence_actors.embedded import Server
from presence_actors.errors import Unavailable
from presence_actors.lab.experiments.real.devices import OurUsers
from presence_actors.lab.experiments.real.player import Player
from presence_actors.lab.experiments.real.zones import Zones
from presence_actors.lab.experiments.schedule import (
    Action,
    Form,
    History,
    Layout,
    Progress,
    Schedule,
    SiteFault,
    SiteFaultKind,
    Status,
    Verb,
)
from presence_actors.runtime.clock import SystemClock
from tests.integration.quick_zone import QUICK

pytestmark = [pytest.mark.sockets, pytest.mark.slow]

KEY = secrets.token_hex(32).encode()
#: A session itself waits for several seconds before it gives up a connection attempt.
PATIENT = Knobs(reconnect_jitter_ms=50, reconnect_ms_max=500)


@pytest.fixture(scope="module")
def cluster() -> Iterator[Server]:
    with Server(nodes=2, shards=4, token_key=KEY, open=True, knobs=QUICK) as server:
        yield server


@pytest.fixture
def patient_cluster() -> Iterator[Server]:
    with Server(nodes=2, shards=4, token_key=KEY, open=True, knobs=PATIENT) as server:
        yield server


class Bed:
    """Stands for a testbed, and for the process that controls its zone."""

    def __init__(self, cluster: Server, schedule: Schedule, knobs: Knobs = QUICK) -> None:
        self.urls, self.knobs = cluster.urls, knobs
        self.incarnation = "01"
        self.schedule = schedule
        self.zones = Zones(schedule, [self], KEY)

    def descriptions(self) -> list[SimpleNamespace]:
        return [
            SimpleNamespace(name=f"a/g{index}", node=f"a/g{index}/01", url=url)
            for index, url in enumerate(self.urls)
        ]

    def sample_links(self) -> list[LinkSample]:
        return [LinkSample(f"a/g1/{self.incarnation}", SystemClock().now().wall, [], 0)]

    def set_faults(self, _faults: list[SiteFault]) -> None:
        pass

    def bytes_between_sites(self) -> int:
        return self.zones.bytes_between_sites()

    def fault_hits(self) -> int:
        return 0

    def play(self, progress: Progress = lambda _step, _share: None) -> History:
        users = partial(OurUsers, self.knobs, self.zones)
        return Player(self.schedule, self, users, progress).play()


def schedule_of(*actions: Action, initial=(), end_ms=60_000, clocks_ms=(0, 0)) -> Schedule:
    return Schedule(
        seed=0,
        layout=Layout(sites=2, form=Form.NODES),
        clocks_ms=clocks_ms,
        faults=(SiteFault(kind=SiteFaultKind.CLIENT_CUT, start_ms=100, end_ms=900, site=1),),
        end_ms=end_ms,
        initial=initial,
        bulk_users=0,
        actions=actions,
    )


def test_each_verb_has_its_effect_and_a_client_cut_holds_back_a_change(
    cluster: Server,
) -> None:
    schedule = schedule_of(
        Action(0, 0, Verb.CRASH, 0, Status.OFFLINE),
        Action(0, 1, Verb.SIGN_IN, 0, Status.ONLINE),
        Action(0, 4, Verb.SIGN_IN, 1, Status.ONLINE, device=1),
        Action(200, 2, Verb.SET, 1, Status.AWAY),
        Action(1_000, 3, Verb.MOVE, 1, Status.ONLINE),
        Action(1_500, 3, Verb.SET, 1, Status.DND),
        Action(2_000, 1, Verb.SIGN_OFF, 0, Status.OFFLINE),
        Action(2_000, 4, Verb.SIGN_OFF, 0, Status.OFFLINE),
        initial=(0, None, 1, 0, 0),
        end_ms=4_500,
    )
    sessions = []

    def count_sessions(step: str, share: float) -> None:
        if step == "playing" and share == 1:
            sessions.extend(one._driver.connections for one in cluster._zone.gateways)

    history = Bed(cluster, schedule).play(count_sessions)
    for site in (0, 1):
        crash, visit, cut_off, moved, with_two = (
            [one for one in history.beliefs if (one.site, one.user) == (site, user)]
            for user in range(5)
        )
        assert [one.shown for one in crash] == [Status.OFFLINE]
        assert crash[0].at_ms >= QUICK.grace_connection_ms - 10
        assert [one.shown for one in visit] == [Status.ONLINE, Status.OFFLINE]
        assert [one.shown for one in cut_off] == [Status.AWAY]
        assert cut_off[0].at_ms >= 900
        assert [one.shown for one in moved] == [Status.DND]
        assert with_two == []
    # Each site has its watcher. Site 1 has users 2, 3 and 4.
    assert sessions == [1, 4]
    assert history.fault_hits == 2
    assert [one.is_served for one in history.service if one.user == 3] == [True, False, True]
    assert (history.traffic[0], history.traffic[-1]) == ((0, 0), (4_500, 0))


@pytest.mark.long
def test_a_refused_device_searches_past_a_silent_site_and_a_lost_site_gets_a_new_watcher(
    patient_cluster: Server,
) -> None:
    cluster = patient_cluster
    lost = [
        SiteFault(kind=SiteFaultKind.KILL, start_ms=100, end_ms=end_ms, site=site)
        for site, end_ms in ((1, 600), (3, None))
    ]
    schedule = replace(
        schedule_of(
            Action(200, 0, Verb.MOVE, 2, Status.ONLINE),
            Action(200, 1, Verb.MOVE, 3, Status.ONLINE),
            initial=(0, 0),
            end_ms=3_200,
        ),
        layout=Layout(sites=4, form=Form.MACHINES),
        faults=tuple(lost),
    )
    bed = Bed(cluster, schedule, PATIENT)
    bed.bytes_between_sites = lambda: 0
    with socket.socket() as refusing, socket.create_server(("127.0.0.1", 0)) as silent:
        refusing.bind(("127.0.0.1", 0))
        urls = [*cluster.urls, cluster.urls[0], f"ws://127.0.0.1:{silent.getsockname()[1]}"]
        bed.zones.url = lambda site, _user=0: urls[site]

        def move_the_node_away(step: str, _share: float) -> None:
            if step == "playing":
                urls[2] = f"ws://127.0.0.1:{refusing.getsockname()[1]}"

        history = bed.play(move_the_node_away)
    searching, waiting = ([one for one in history.service if one.user == user] for user in (0, 1))
    assert [one.is_served for one in searching] == [True, False, True]
    assert searching[-1].at_ms >= 1_200
    assert [one.is_served for one in waiting] == [True, False]
    down, back, *_ = (one for one in history.beliefs if (one.site, one.user) == (1, 0))
    assert (down.shown, down.why) == (Status.DOUBT, "the site was down")
    assert back.at_ms >= 600


def test_a_stalled_player_fails_the_run(cluster: Server) -> None:
    with pytest.raises(Unavailable, match=r"no result: it fell .* s behind its schedule"):
        Bed(cluster, schedule_of()).play(lambda _step, _share: time.sleep(1.2))


def test_a_late_fault_fails_the_run(cluster: Server) -> None:
    bed = Bed(cluster, schedule_of())
    bed.set_faults = lambda _faults: time.sleep(1.1)
    with pytest.raises(Unavailable, match=r"behind its schedule at 0\.1 s"):
        bed.play()


def test_a_restarted_process_fails_the_run(cluster: Server) -> None:
    bed = Bed(cluster, schedule_of())
    with pytest.raises(Unavailable, match="no result: the process of a/g1 died"):
        bed.play(lambda _step, _share: setattr(bed, "incarnation", "02"))


def test_a_clock_without_its_skew_fails_the_run(cluster: Server) -> None:
    with pytest.raises(Unavailable, match="the clock of a/g1 could not be shifted by -1000 ms"):
        Bed(cluster, schedule_of(clocks_ms=(1_000, -1_000))).zones.require_clocks()


def test_sigterm_ends_the_run_and_reaches_its_handler_outside_the_event_loop(
    cluster: Server,
) -> None:
    def exit_like_the_command(_number: int, _frame: object) -> None:
        with pytest.raises(RuntimeError, match="no running event loop"):
            asyncio.get_running_loop()
        sys.exit(143)

    before = signal.signal(signal.SIGTERM, exit_like_the_command)
    try:
        with pytest.raises(SystemExit):
            Bed(cluster, schedule_of()).play(lambda *_: signal.raise_signal(signal.SIGTERM))
    finally:
        signal.signal(signal.SIGTERM, before)
