"""A backend repeats a command after a later act, and says when it first made it.

```
backend --command--> g0 --X answer      a later act at g0 or g1      backend --repeat--> g0 or g1
```
"""

import itertools

import pytest

from presence_actors.core.commands import (
    AmendIntent,
    Choose,
    ClearActivity,
    Forget,
    Hide,
    Kick,
    Publish,
    ReadIntent,
    ReadPrivacy,
    Revoke,
    SetActivity,
    ShareLastSeen,
    Withdraw,
    http_session_id,
)
from presence_actors.core.events import ActRequested
from presence_actors.core.limits import REPEAT_MS_MAX
from presence_actors.core.shared import rules
from presence_actors.core.vocabulary import Amend, ErrorCode, Intent, Ok
from tests.simulation.steering import (
    ROOM,
    G,
    W,
    agree,
    arrive,
    in_room,
    place,
    small_world,
    watch,
)
from tests.simulation.test_own_intent import device

pytestmark = pytest.mark.simulation

DOOR = http_session_id("door")
REQUESTS = itertools.count(10**6)
#: Ten minutes after the start of each world.
UNTIL = 1_700_000_600_000


def clock(world, gateway=0):
    return world.now_at(G[gateway]).wall


def run(world, gateway, command, made=None):
    """Return the result of a command, some time after it."""
    request = next(REQUESTS)
    world.tell(G[gateway], ActRequested(request, "default", command, made=made))
    world.run_until(lambda: request in world.acted, 2_000)
    world.run(150)
    return world.acted[request]


def done(world, gateway, command, made=None):
    result = run(world, gateway, command, made)
    assert result.refusal is None
    return result


def posted(*rooms):
    return Publish("alice", DOOR, "online", "door", {room: {} for room in (ROOM, *rooms)}, 60_000)


def meeting(name):
    return SetActivity("alice", "calendar", {"in": name}, UNTIL, offline=True)


def state(world):
    """Return all that commands can change about alice."""
    answer = world.query(1, topics=[ROOM, "room:other"], users=["alice"])
    return (
        done(world, 1, ReadIntent("alice")).intent,
        done(world, 1, ReadPrivacy("alice")).privacy,
        [(one.status, one.activities) for one in answer.users],
        [len(room.entries) for room in answer.topics],
    )


DND, INVISIBLE = (Choose("alice", Intent(status=one)) for one in ("dnd", "invisible"))
BLOCK, UNBLOCK = Hide("alice", ["bob"]), Hide("alice", ["bob"], hidden=False)
SHARE, UNSHARE = ShareLastSeen("alice", shared=True), ShareLastSeen("alice", shared=False)
LUNCH, BACK = (AmendIntent("alice", Amend(text=one)) for one in ("lunch", "back"))
CLEAR, WITHDRAW = ClearActivity("alice", "calendar"), Withdraw("alice", DOOR)
#: {name: (what was before, the command that is repeated, the later act)}
STORIES = {
    "intent": (None, DND, INVISIBLE),
    "invisible": (None, INVISIBLE, DND),
    "cleared intent": (DND, Choose("alice", Intent()), INVISIBLE),
    "text": (DND, LUNCH, BACK),
    "text, then intent": (None, LUNCH, DND),
    "activity": (None, meeting("one"), CLEAR),
    "cleared activity": (meeting("one"), CLEAR, meeting("two")),
    "block": (None, BLOCK, UNBLOCK),
    "block again": (UNBLOCK, BLOCK, UNBLOCK),
    "unblock": (BLOCK, UNBLOCK, BLOCK),
    "private": (None, UNSHARE, SHARE),
    "shared": (UNSHARE, SHARE, UNSHARE),
    "post, then withdrawal": (posted(), posted("room:other"), WITHDRAW),
    "post, then post": (None, posted(), posted("room:other")),
    "post, then kick": (None, posted(), Kick("alice")),
    "withdrawal": (posted(), WITHDRAW, posted("room:other")),
    "block, then erasure": (None, BLOCK, Forget("alice")),
    "text, then erasure": (None, LUNCH, Forget("alice")),
    "post, then erasure": (None, posted(), Forget("alice")),
}


def begin(before):
    """Return a world after a command, and the time of the next one."""
    world = small_world()
    if before is not None:
        done(world, 0, before)
    return world, clock(world)


@pytest.mark.parametrize("has_run", [True, False], ids=["answer lost", "request lost"])
@pytest.mark.parametrize("gateway", [pytest.param(0, marks=pytest.mark.long), 1])
@pytest.mark.parametrize("name", STORIES)
def test_a_repeat_undoes_no_later_act(name, gateway, has_run):
    before, command, later = STORIES[name]
    world, made = begin(before)
    if has_run:
        done(world, 0, command)
    world.run(150)
    done(world, 0, later)
    expected = state(world)
    done(world, gateway, command, made)
    assert state(world) == expected
    assert agree(world)


@pytest.mark.parametrize("name", [name for name in STORIES if "erasure" not in name])
def test_two_repeats_that_never_ran_act_as_the_commands_would_have(name):
    before, command, later = STORIES[name]
    (world, made), (plain, _) = begin(before), begin(before)
    world.run(150)
    for number, one in enumerate((command, later)):
        done(world, 1, one, made + 50 * number)
        done(plain, 1, one)
        assert state(world) == state(plain)


@pytest.mark.parametrize(
    "name", ["invisible", "text", "activity", "block", "unblock", "withdrawal"]
)
def test_a_repeat_follows_a_command_of_the_same_millisecond(name):
    _, command, later = STORIES[name]
    (world, made), (plain, _) = begin(None), begin(None)
    world.run(150)
    for one in (command, later):
        done(world, 1, one, made)
        done(plain, 1, one)
    assert state(world) == state(plain)


@pytest.mark.slow
@pytest.mark.parametrize("ahead_ms", [-60_000, 60_000])
def test_a_repeat_keeps_its_place_at_a_gateway_with_a_wrong_clock(ahead_ms):
    world = small_world(workers=3, gateways=3)
    world.set_clock(G[1], ahead_ms=ahead_ms)
    world.run(3_000)
    early = clock(world, 1)
    world.run(1_000)
    done(world, 0, BLOCK)
    world.run(1_000)
    late = clock(world, 1)
    world.run(1_000)
    for made, hidden_from in ((early, ["bob"]), (late, [])):
        done(world, 1, UNBLOCK, made)
        assert done(world, 0, ReadPrivacy("alice")).privacy.hidden_from == hidden_from


def test_a_repeated_intent_keeps_a_later_text():
    world, made = begin(None)
    done(world, 0, DND)
    done(world, 0, LUNCH)
    done(world, 1, DND, made)
    assert done(world, 1, ReadIntent("alice")).intent.text == "lunch"


@pytest.mark.parametrize("command", [Kick("alice"), Forget("alice")])
def test_a_repeat_spares_the_next_login(command):
    world = small_world()
    watcher = watch(world, [0])
    arrive(world, "alice", [1])
    made = clock(world)
    done(world, 0, command)
    assert in_room(watcher) == []
    world.run(1_000)
    arrive(world, "alice", [1])
    done(world, 1, command, made)
    assert in_room(watcher) == ["alice"]


def test_a_kick_whose_first_copy_never_ran_spares_the_next_login():
    world = small_world()
    watcher, first = watch(world, [0]), arrive(world, "alice", [1])
    made = clock(world)
    world.run(1_000)
    second = arrive(world, "alice", [1])
    done(world, 0, Kick("alice"), made)
    assert (first.link is None, second.link is None) == (True, False)
    assert in_room(watcher) == ["alice"]


def test_a_repeated_kick_does_not_replace_a_later_one_that_waits_for_a_heal():
    world = small_world()
    place(world, {0: 0, 1: 1})
    watcher, made = watch(world, [0]), clock(world)
    world.run(150)
    arrive(world, "alice", [1])
    world.cut([G[0], W[0]], [G[1], W[1]])
    done(world, 0, Kick("alice"))
    done(world, 0, Kick("alice"), made)
    world.heal()
    world.run(2_000)
    assert in_room(watcher) == []


def test_a_kick_ends_a_session_that_has_outlived_a_withdrawal():
    world = small_world()
    watcher = watch(world, [0])
    done(world, 0, posted())
    made = clock(world)
    world.run(150)
    done(world, 0, posted())
    done(world, 1, WITHDRAW, made)
    assert in_room(watcher) == ["alice"]
    done(world, 1, Kick("alice"))
    assert in_room(watcher) == []


def test_a_repeated_revocation_spares_later_tokens():
    world, made = begin(None)
    world.run(2_000)
    assert done(world, 1, Revoke("alice"), made).at // 1_000 == made // 1_000


def test_an_amendment_that_a_client_repeats_undoes_no_later_one():
    world = small_world()
    done(world, 0, LUNCH)
    alice = device(world, 1)
    world.run(200)
    for gateway in G[:2]:
        world.pause(gateway)
    world.tear(alice, noticed_after_ms=1_000)
    request = alice.ask(Amend(text="earlier"))
    world.run(300)
    for gateway in G[:2]:
        world.resume(gateway)
    done(world, 0, BACK)  # Before she has reconnected.
    assert world.run_until(lambda: request in alice.answers, 10_000)
    assert isinstance(alice.answers[request], Ok)
    assert done(world, 1, ReadIntent("alice")).intent.text == "back"


def test_a_repeat_is_refused_if_later_acts_cannot_be_known():
    world, made = begin(None)
    assert run(world, 0, BLOCK, made - REPEAT_MS_MAX - 1).refusal.code == ErrorCode.BAD_FRAME
    world.cut([G[0]], W[:2])
    assert run(world, 0, BLOCK, made).refusal.code == ErrorCode.UNAVAILABLE


def test_lifting_a_block_that_never_was_leaves_a_record_only_for_repeats():
    key = rules.rule_key("default", "bob", "hides/alice")
    needless = rules.switched_off(key, 7, None)
    lifted = rules.switched_off(key, 7, rules.switched_on(key, 5))
    assert not rules.has_ended(needless, 6 + REPEAT_MS_MAX)
    assert rules.has_ended(needless, 7 + REPEAT_MS_MAX)
    assert not rules.has_ended(lifted, 7 + REPEAT_MS_MAX)
