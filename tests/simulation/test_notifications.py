"""Scripted scenarios for webhooks: delivery is at least once, and the last status is correct.

Timelines read from left to right; `X` marks a loss or a failure.
"""

from collections.abc import Callable

import msgspec
import pytest

from presence_actors.core.commands import Forget
from presence_actors.core.effects import Notify
from presence_actors.core.events import NoticeAnswered
from presence_actors.core.ids import NodeId, NodeName, name_of
from presence_actors.core.limits import NOTIFICATION_ANSWER_MS_MAX, NOTIFICATION_RETRY_MS_MAX
from presence_actors.core.vocabulary import Bye, Intent, Set
from presence_actors.lab.sim.cluster.world import Client, World
from presence_actors.lab.sim.shape import SimConfig
from tests.simulation.short_knobs import KNOBS
from tests.simulation.steering import G, W, agree, arrive, asks, place

DEBOUNCE_MS = 500
ROUND_TRIP_MS = 20


class Receiver:
    """An app server that records each accepted notification and the worker that sent it."""

    def __init__(self) -> None:
        self.accepted: list[tuple[NodeName, Notify]] = []
        self.is_up = True
        #: Whether its responses are lost.
        self.is_mute = False
        #: Workers that have their next notification refused, and round-trip times by worker.
        self.refused_once: list[NodeName] = []
        self.round_trips_ms: dict[NodeName, int] = {}

    def distinct(self) -> list[tuple[str, str]]:
        """Return (user, status) of the accepted notifications, without duplicates."""
        once = {notify.id: notify for _, notify in self.accepted}
        return [(notify.user, notify.status) for notify in once.values()]

    def statuses(self) -> dict[str, str]:
        """Return each user's status, computed by the recipe in docs/http-api.md."""
        return {user: status for user, (_, status) in self._followed()[0].items()}

    def pushes(self) -> list[tuple[str, str]]:
        """Return the (user, status) pairs that the same recipe passes on."""
        return self._followed()[1]

    def newest(self, user: str, zone: str = "a") -> list[tuple[str, bool]]:
        """Return the status and `certain` of each of a zone's notifications that was the newest."""
        found, greatest = [], 0
        for name, notify in self.accepted:
            if (notify.user, name[0]) == (user, zone) and notify.number > greatest:
                greatest = notify.number
                found.append((notify.status, notify.as_of is None))
        return found

    def _followed(self) -> tuple[dict[str, tuple[int, str]], list[tuple[str, str]]]:
        shown: dict[str, tuple[int, str]] = {}
        pushes = []
        for _, notify in self.accepted:
            number, status = shown.get(notify.user, (0, "offline"))
            if notify.number > number:
                shown[notify.user] = notify.number, notify.status
                if notify.status != status:
                    pushes.append((notify.user, notify.status))
        return shown, pushes


class WebhookWorld(World):
    """A world with an app server, which every worker can reach."""

    def __init__(self, *, workers: int = 2, gateways: int = 2, zones: tuple[str, ...] = ()) -> None:
        self.receiver = Receiver()
        knobs = msgspec.structs.replace(KNOBS, webhook_debounce_ms=DEBOUNCE_MS)
        config = SimConfig(
            workers=workers,
            gateways=gateways,
            shards=1,
            replicas=workers,
            webhook="http://127.0.0.1:1/",
            knobs=knobs,
        )
        super().__init__(config, seed=1, zones=zones, disks=bool(zones))
        self.notified = self._take_webhook
        self.run(600)

    def _take_webhook(self, worker: NodeId, notify: Notify, reply: Callable[..., None]) -> None:
        receiver, name = self.receiver, name_of(worker)
        taken = receiver.is_up and name not in receiver.refused_once
        if taken:
            receiver.accepted.append((name, notify))
        elif receiver.is_up:
            receiver.refused_once.remove(name)
        answer = NoticeAnswered(notify.shard, notify.id, taken=taken, reason="503")
        if not receiver.is_mute:
            self.after(receiver.round_trips_ms.get(name, ROUND_TRIP_MS), lambda: reply(answer))


@pytest.mark.slow
def test_an_app_server_is_notified_once_of_each_status_change() -> None:
    """Only the replica with the smallest name sends. Reconnects and second devices are silent."""
    world = WebhookWorld()
    alice = arrive(world, "alice", [0, 1])
    world.run(DEBOUNCE_MS + 200)
    arrive(world, "alice", [1], device="mobile").ask(Bye())
    world.drop(alice)
    world.run(2_000)
    asks(world, alice, Intent(id=1, status="dnd"))
    world.run(DEBOUNCE_MS + 200)
    alice.ask(Bye())
    world.run(5_000)
    assert [(n.user, n.status) for _, n in world.receiver.accepted] == [
        ("alice", "online"),
        ("alice", "dnd"),
        ("alice", "offline"),
    ]
    first, second, third = (n.number for _, n in world.receiver.accepted)
    assert first < second < third
    assert {name for name, _ in world.receiver.accepted} == {W[0]}
    assert agree(world)


@pytest.mark.slow
def test_numbers_grow_even_if_all_processes_have_ended() -> None:
    """Otherwise a receiver that keeps the greatest number would be left with a stale status.

    ```
    w0 w1 g0 g1   online, dnd, away sent ... X (all end) ... away sent ..... offline sent
    alice         .......................................... is back ....... goes
    ```
    """
    world = WebhookWorld()
    alice = arrive(world, "alice", [0])
    world.run(DEBOUNCE_MS + 300)
    for status in ("dnd", "away"):
        asks(world, alice, Intent(id=1, status=status))
        world.run(DEBOUNCE_MS + 300)
    assert world.receiver.statuses() == {"alice": "away"}
    for name in (W[0], W[1], G[0], G[1]):
        world.kill(name, restart_after_ms=500)
    world.run(KNOBS.startup_grace_ms + 3_000)
    assert world.receiver.statuses() == {"alice": "away"}
    alice.ask(Bye())
    world.run(DEBOUNCE_MS + 3_000)
    assert world.receiver.statuses() == {"alice": "offline"}


def test_the_next_replica_takes_over_when_the_sender_dies() -> None:
    """The successor sends the outstanding notifications and repeats none of the delivered ones.

    ```
    w0  sends bob --X
    w1                alice comes, w1 sends alice     bob goes, w1 sends bob
    ```
    """
    world = WebhookWorld()
    place(world, {0: 1, 1: 1})
    bob = arrive(world, "bob", [0])
    world.run(DEBOUNCE_MS + 200)
    arrive(world, "alice", [1])
    world.kill(W[0], restart_after_ms=None)
    world.run(KNOBS.peer_silence_ms + DEBOUNCE_MS + 1_000)
    bob.ask(Bye())
    world.run(DEBOUNCE_MS + 1_000)
    assert world.receiver.distinct() == [("bob", "online"), ("alice", "online"), ("bob", "offline")]
    assert [name for name, _ in world.receiver.accepted] == [W[0], W[1], W[1]]


def test_an_unconfirmed_notification_of_a_dead_sender_is_corrected() -> None:
    """The sender reports alice online and dies before it can record the delivery. She leaves.

    Guarantee G12.

    ```
    w0   sends: alice online --X (the response is lost, w0 dies)
    w1                             alice has gone: no delivery on record, sends offline anyway
    ```
    """
    world = WebhookWorld()
    place(world, {0: 1, 1: 1})
    alice = arrive(world, "alice", [0])
    world.receiver.is_mute = True
    world.run_until(lambda: bool(world.receiver.accepted), 2_000)
    world.run(DEBOUNCE_MS)
    world.kill(W[0], restart_after_ms=None)
    world.receiver.is_mute = False
    alice.ask(Bye())
    world.run(KNOBS.peer_silence_ms + 2 * DEBOUNCE_MS + 1_000)
    assert world.receiver.statuses() == {"alice": "offline"}


@pytest.mark.slow
def test_a_stalled_sender_and_its_successor_use_one_id_for_one_change() -> None:
    """The receiver can drop the duplicate.

    ```
    w0 g0   sends: alice online --(no answer)-- stalls ................ resumes, sends again
    w1                                              takes over, sends
    ```
    """
    world = WebhookWorld()
    place(world, {0: 0, 1: 1})
    arrive(world, "alice", [0, 1])
    world.receiver.is_mute = True
    assert world.run_until(lambda: bool(world.receiver.accepted), 2_000)
    world.run(100)
    world.pause(W[0])
    assert world.run_until(lambda: len(world.receiver.accepted) > 1, 20_000)
    world.resume(W[0])
    world.receiver.is_mute = False
    world.run(NOTIFICATION_ANSWER_MS_MAX + 2_000)
    assert {name for name, _ in world.receiver.accepted} == {W[0], W[1]}
    assert len({notify.id for _, notify in world.receiver.accepted}) == 1
    assert world.receiver.pushes() == [("alice", "online")]


@pytest.mark.slow
def test_concurrent_senders_share_ids_and_end_with_the_real_status() -> None:
    """Each side of a partition treats the other as dead. The receiver drops duplicates.

    ```
    w0 g0   alice comes  -- sends
      X (cut)                        heal: nothing more to send
    w1 g1   bob comes    -- sends
    ```
    """
    world = WebhookWorld()
    place(world, {0: 0, 1: 1})
    carol = arrive(world, "carol", [0, 1])
    world.run(DEBOUNCE_MS + 300)
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(KNOBS.peer_silence_ms)
    arrive(world, "alice", [0])
    arrive(world, "bob", [1])
    world.run(DEBOUNCE_MS + 500)
    assert world.receiver.statuses() == dict.fromkeys(("carol", "alice", "bob"), "online")
    world.heal()
    carol.ask(Bye())
    world.run(5_000)
    assert world.receiver.statuses() == {"carol": "offline", "alice": "online", "bob": "online"}
    doubles = len(world.receiver.accepted) - len(world.receiver.distinct())
    assert doubles <= 1
    assert agree(world)


@pytest.mark.slow
def test_two_statuses_under_one_number_cause_another_notification() -> None:
    """Each side sets an intent for alice. The winner is delivered first, but recorded last.

    ```
    w0 g0   dnd --refused-- again ------> delivered      its record is the older one
      X (cut)                                     heal -- away is sent again
    w1 g1      away --> delivered            ... recorded
    ```
    """
    world = WebhookWorld()
    place(world, {0: 0, 1: 1})
    desk, phone = arrive(world, "alice", [0]), arrive(world, "alice", [1], device="mobile")
    world.run(DEBOUNCE_MS + 300)
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.run(KNOBS.peer_silence_ms + 200)
    world.receiver.refused_once.append(W[0])
    world.receiver.round_trips_ms[W[1]] = 2_500
    asks(world, desk, Intent(id=1, status="dnd"))
    asks(world, phone, Intent(id=1, status="away"))
    world.run(5_000)
    both = [(name, notify.status) for name, notify in world.receiver.accepted[-2:]]
    assert both == [(W[1], "away"), (W[0], "dnd")]
    assert len({notify.number for _, notify in world.receiver.accepted[-2:]}) == 1
    world.heal()
    world.run(3_000)
    assert world.receiver.statuses() == {"alice": "away"}


@pytest.mark.slow
def test_an_unreachable_user_is_not_reported_offline() -> None:
    """A partition between zones makes users unreachable, which is not a reported transition."""
    world = WebhookWorld(workers=1, gateways=1, zones=("a", "b"))
    world.newcomer("bob", gateways=[NodeName("b/g0")], device="desktop")
    world.run(DEBOUNCE_MS + 1_000)
    told = world.receiver.distinct()
    assert told == [("bob", "online")]
    world.cut([NodeName("a/w0"), NodeName("a/g0")], [NodeName("b/w0"), NodeName("b/g0")])
    world.run(20_000)
    world.heal()
    world.run(5_000)
    assert world.receiver.distinct() == told


@pytest.mark.slow
def test_the_receiver_of_each_zone_hears_of_every_user() -> None:
    world = WebhookWorld(workers=1, gateways=1, zones=("a", "b"))
    world.run(2_000)
    names = [f"user{number}" for number in range(10)]
    clients = [arrive(world, name, [0]) for name in names]
    world.run(DEBOUNCE_MS + 2_000)
    for client in clients:
        client.ask(Bye())
    world.run(DEBOUNCE_MS + 2_000)
    for sender in ("a/w0", "b/w0"):
        heard = [(one.user, one.status) for name, one in world.receiver.accepted if name == sender]
        assert sorted(heard) == [(name, one) for name in names for one in ("offline", "online")]


MARKED, CERTAIN = ("offline", False), ("offline", True)
ONLINE = ("online", True)


def cut_zones(*names: str) -> tuple[WebhookWorld, list[Client]]:
    """Return two zones that are cut apart, and the clients of users in zone a."""
    world = WebhookWorld(workers=1, gateways=1, zones=("a", "b"))
    world.run(2_000)
    clients = [arrive(world, name, [0]) for name in names]
    world.run(DEBOUNCE_MS + 1_000)
    world.cut([W[0], G[0]], [NodeName("b/w0"), NodeName("b/g0")])
    world.run(KNOBS.unreachable_after_ms + 1_000)
    return world, clients


@pytest.mark.slow
def test_only_an_offline_that_had_a_mark_is_confirmed() -> None:
    """Alice has left before the cut. A receiver that ignores marks passes Bob's leave on once.

    Guarantee G12.
    """
    world = WebhookWorld(workers=1, gateways=1, zones=("a", "b"))
    world.run(2_000)
    alice, bob = arrive(world, "alice", [0]), arrive(world, "bob", [0])
    world.run(DEBOUNCE_MS + 1_000)
    alice.ask(Bye())
    world.run(DEBOUNCE_MS + 1_000)
    world.cut([W[0], G[0]], [NodeName("b/w0"), NodeName("b/g0")])
    world.run(KNOBS.unreachable_after_ms + 1_000)
    bob.ask(Bye())
    world.run(DEBOUNCE_MS + 2_000)
    assert world.receiver.newest("bob") == [ONLINE, MARKED]
    world.heal()
    world.run(10_000)
    for zone in "ab":
        assert world.receiver.newest("alice", zone) == [ONLINE, CERTAIN]
    assert world.receiver.newest("bob") == [ONLINE, MARKED, CERTAIN]
    assert world.receiver.newest("bob", "b")[-1] == CERTAIN
    assert [name for name, _ in world.receiver.accepted].count(W[0]) == 5
    assert world.receiver.pushes().count(("bob", "offline")) == 1


@pytest.mark.slow
def test_a_sender_that_wakes_behind_a_cut_finds_the_cut_before_it_sends() -> None:
    """Alice's `offline` falls due during the stall, and she signs in at the other zone."""
    world = WebhookWorld(workers=1, gateways=1, zones=("a", "b"))
    world.run(2_000)
    alice = arrive(world, "alice", [0])
    world.run(DEBOUNCE_MS + 1_000)
    alice.ask(Bye())
    world.run(DEBOUNCE_MS // 2)
    world.pause(W[0])
    world.cut([W[0], G[0]], [NodeName("b/w0"), NodeName("b/g0")])
    world.client("alice", gateways=[0], zone="b")
    world.run(2 * KNOBS.unreachable_after_ms)
    world.resume(W[0])
    world.run(DEBOUNCE_MS + 1_000)
    assert world.receiver.newest("alice") == [ONLINE, MARKED]


@pytest.mark.slow
def test_a_user_who_has_moved_behind_the_cut_is_corrected_and_not_confirmed() -> None:
    world, (alice,) = cut_zones("alice")
    alice.ask(Bye())
    world.client("alice", gateways=[0], zone="b")
    world.run(DEBOUNCE_MS + 1_000)
    world.heal()
    world.run(10_000)
    assert world.receiver.newest("alice") == [ONLINE, MARKED, ONLINE]


@pytest.mark.slow
def test_a_mark_is_confirmed_even_if_the_answer_to_it_was_lost() -> None:
    """The retry has no mark, and the receiver must not drop it as a repeat."""
    world, (alice,) = cut_zones("alice")
    world.receiver.is_mute = True
    alice.ask(Bye())
    world.run(DEBOUNCE_MS + 1_000)
    world.heal()
    world.receiver.is_mute = False
    world.run(NOTIFICATION_ANSWER_MS_MAX + 3_000)
    assert world.receiver.newest("alice") == [ONLINE, MARKED, CERTAIN]


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_a_hidden_user_is_confirmed_when_an_absent_one_is(restarts: bool) -> None:
    """Also by a cluster that has only its files, and although her device keeps changing."""
    world, (alice, bob) = cut_zones("alice", "bob")
    alice.ask(Intent(status="invisible"))
    bob.ask(Bye())
    world.run(DEBOUNCE_MS + 1_000)
    for name in world.processes if restarts else ():
        world.kill(name, restart_after_ms=100)
    world.heal()
    for step in range(100):
        alice.ask(Set(status="away" if step % 2 else "online"))
        world.run(100)
        assert world.receiver.newest("alice") == world.receiver.newest("bob")
    assert world.receiver.newest("alice") == [ONLINE, MARKED, CERTAIN]


@pytest.mark.slow
def test_the_last_offline_of_a_forgotten_user_is_confirmed_too() -> None:
    world, _ = cut_zones("alice")
    world.act(G[0], Forget("alice"))
    world.run(DEBOUNCE_MS + 2_000)
    assert world.receiver.newest("alice") == [ONLINE, MARKED]
    assert len(world.receiver.accepted) == 3
    world.heal()
    world.run(5_000)
    assert world.receiver.newest("alice") == [ONLINE, MARKED, CERTAIN]


@pytest.mark.slow
def test_an_offline_is_not_retried_for_a_user_who_has_returned_to_a_gateway_that_died() -> None:
    """Her status is then in doubt, although no server is silent."""
    world = WebhookWorld()
    alice = arrive(world, "alice", [1])
    world.run(DEBOUNCE_MS + 300)
    world.receiver.is_up = False
    alice.ask(Bye())
    world.run(DEBOUNCE_MS + 1_500)
    alice = arrive(world, "alice", [1])
    alice.reachable = False
    world.kill(G[1], restart_after_ms=100)
    world.receiver.is_up = True
    world.run(KNOBS.lost_grace_ms - 100)
    alice.reachable = True
    world.run(10_000)
    assert CERTAIN not in world.receiver.newest("alice")


@pytest.mark.slow
def test_a_retry_gets_a_greater_number_than_what_another_sender_delivered_meanwhile() -> None:
    """Otherwise the receiver drops it as old.

    ```
    w0   dnd --refused--------X (cut)-------- heal -- dnd again
    w1                          away --> delivered
    ```
    """
    world = WebhookWorld()
    place(world, {0: 0, 1: 1})
    alice = arrive(world, "alice", [1])
    world.run(DEBOUNCE_MS + 300)
    world.receiver.refused_once += [W[0]] * 3
    asks(world, alice, Intent(status="dnd"))
    world.run(DEBOUNCE_MS + 300)
    world.cut([W[0], G[0]], [W[1], G[1]])
    asks(world, alice, Intent(status="away"))
    assert world.run_until(lambda: world.receiver.statuses() == {"alice": "away"}, 5_000)
    world.heal()
    asks(world, alice, Intent(status="dnd"))
    world.run(60_000)
    assert world.receiver.statuses() == {"alice": "dnd"}


@pytest.mark.slow
def test_an_app_server_catches_up_after_an_outage() -> None:
    """The app server receives the current statuses, not every change that it missed."""
    world = WebhookWorld()
    world.receiver.is_up = False
    alice, bob = arrive(world, "alice", [0]), arrive(world, "bob", [1])
    world.run(DEBOUNCE_MS + 1_500)
    alice.ask(Bye())
    asks(world, bob, Intent(id=1, status="away"))
    world.run(3_000)
    assert world.receiver.accepted == []
    world.receiver.is_up = True
    world.run(30_000)
    assert world.receiver.statuses() == {"alice": "offline", "bob": "away"}
    assert len(world.receiver.accepted) == 2


@pytest.mark.slow
def test_a_restarted_replica_continues_the_notifications() -> None:
    """Both replicas restart in turn, and no notification is repeated or lost."""
    world = WebhookWorld()
    alice = arrive(world, "alice", [0])
    world.run(DEBOUNCE_MS + 300)
    for name in (W[0], W[1]):
        world.kill(name, restart_after_ms=100)
        world.run(4_000)
    alice.ask(Bye())
    world.run(DEBOUNCE_MS + 1_500)
    assert world.receiver.distinct() == [("alice", "online"), ("alice", "offline")]


def test_a_former_sender_records_notifications_that_may_have_been_delivered() -> None:
    """Otherwise the next sender finds no change: the user was offline and is offline again.

    ```
    w0      sender X---- cut -----------------X sender again: alice is offline
    w1 g1          alice comes, is reported online, goes
    app server     accepts the notification, but its responses are lost
    ```
    """
    world = WebhookWorld()
    place(world, {0: 0, 1: 1})
    world.cut([W[0], G[0]], [W[1], G[1]])
    world.receiver.is_mute = True
    alice = arrive(world, "alice", [1])
    world.run(KNOBS.peer_silence_ms + 2 * DEBOUNCE_MS)
    assert world.receiver.statuses() == {"alice": "online"}
    alice.ask(Bye())
    world.run(100)
    world.heal()
    world.receiver.is_mute = False

    def is_corrected() -> bool:
        return world.receiver.statuses() == {"alice": "offline"}

    assert world.run_until(is_corrected, NOTIFICATION_ANSWER_MS_MAX + NOTIFICATION_RETRY_MS_MAX)
    world.run(1_000)
    assert agree(world)
