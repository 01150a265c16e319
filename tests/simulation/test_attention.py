"""The backend learns who is at a device whatever her status, and the manual's pushes are right."""

from types import SimpleNamespace

import pytest

from presence_actors.backend import Absent, Attention
from presence_actors.core.commands import Choose, Kick, Publish, ShareLastSeen, http_session_id
from presence_actors.core.effects import Notify
from presence_actors.core.events import QueryReceived
from presence_actors.core.vocabulary import Bye, Intent, Set
from tests.project_files import ROOT, text_of
from tests.simulation.seats import PLAYERS, ZONE, Club, S, one_node
from tests.test_documents import blocks

pytestmark = pytest.mark.simulation

AWAY_MS = 10 * S
CHOICES = [Set(status="online"), Set(status="dnd"), Intent(status="dnd"), Intent(status="away")]


def attention(club: Club, *users: str, reveal: bool = False) -> list[Attention]:
    answers = []
    request = club.tap_request(answers.append)
    query = QueryReceived(
        request, "default", [], [*users], attention=True, reveals_invisible=reveal
    )
    club.tell("a/g0", query)
    assert club.run_until(lambda: bool(answers), 3 * S)
    return answers[0].attention


def states(club: Club, *users: str, reveal: bool = False) -> list[str]:
    return [one.state for one in attention(club, *users, reveal=reveal)]


def keep_using(club: Club, tab, status: str = "online") -> None:
    tab.ask(Set(status=status))
    club.after(AWAY_MS // 2, lambda: keep_using(club, tab, status))


@pytest.mark.parametrize("choice", CHOICES)
def test_she_is_idle_since_her_last_use_whatever_she_has_chosen(choice) -> None:
    club = one_node(auto_away_ms=AWAY_MS)
    tab = club.client("ann", gateways=[0])
    club.run(2 * S)
    tab.ask(choice)
    used_at = club.now.wall
    club.run(AWAY_MS - S)
    assert attention(club, "ann") == [Attention("ann", "active", ["desktop"])]
    club.run(2 * S)
    for _ in range(2):
        (idle,) = attention(club, "ann")
        assert idle == Attention("ann", "idle", [], ["desktop"], pytest.approx(used_at, abs=100))
        club.drop(tab)
        club.run(3 * S)
    tab.ask(Set(topic="room:hall"))
    club.run(S)
    assert states(club, "ann") == ["active"]


def test_it_names_the_devices_in_use_and_counts_from_the_last_of_them() -> None:
    club = one_node(auto_away_ms=AWAY_MS)
    club.client("ann", gateways=[0])
    club.run(AWAY_MS + S)
    phone = club.client("ann", gateways=[0], device="mobile")
    club.run(S)
    assert attention(club, "ann") == [Attention("ann", "active", ["mobile"], ["desktop"])]
    for change, idle in ((Set(status="away"), ["desktop", "mobile"]), (Bye(), ["desktop"])):
        phone.ask(change)
        since = pytest.approx(club.now.wall, abs=100)
        club.run(S)
        assert attention(club, "ann") == [Attention("ann", "idle", [], idle, since)]


def test_an_http_session_is_active_until_it_says_away() -> None:
    club = one_node(auto_away_ms=AWAY_MS)
    club.call(Publish("ann", http_session_id("desk"), "dnd", "phone", {}, 60 * S))
    club.run(AWAY_MS + S)
    assert states(club, "ann") == ["active"]
    since = pytest.approx(club.now.wall, abs=100)
    club.call(Publish("ann", http_session_id("desk"), "away", "phone", {}, 60 * S))
    club.run(S)
    assert attention(club, "ann") == [Attention("ann", "idle", [], ["phone"], since)]


def test_s_invis_an_invisible_user_has_the_attention_of_one_who_has_signed_off() -> None:
    def seen(goodbye) -> list:
        club = Club(machines=2, shards=2, auto_away_ms=AWAY_MS)
        tab = club.client("ann", gateways=[1])
        club.run(S)
        tab.ask(goodbye)
        found, began = [], club.elapsed_ms
        club.after(AWAY_MS + 3 * S, lambda: club.part(ZONE[1:2], 8 * S))
        for at_ms in (S, AWAY_MS + 2 * S, AWAY_MS + 10 * S):
            club.run(began + at_ms - club.elapsed_ms)
            found += attention(club, "ann")
        return found

    hidden, gone = seen(Intent(status="invisible")), seen(Bye())
    assert [one.state for one in gone] == ["offline", "offline", "unknown"]
    for one, other in zip(hidden, gone, strict=True):
        since = other.since and pytest.approx(other.since, abs=20)
        assert one == Attention("ann", other.state, [], [], since)


def test_only_reveal_shows_an_invisible_user_and_no_time_tells_of_her_hiding_later() -> None:
    club = one_node(auto_away_ms=AWAY_MS)
    club.call(Choose("ann", Intent(status="invisible")))
    club.client("ann", gateways=[0])
    club.run(S)
    assert states(club, "ann", "bob", reveal=True) == ["active", "offline"]
    club.run(AWAY_MS)
    assert states(club, "ann", reveal=True) + states(club, "ann") == ["idle", "offline"]
    shown_at = club.now.wall
    club.call(Choose("ann", Intent()))
    club.run(S)
    assert attention(club, "ann")[0].since >= shown_at


def test_during_a_cut_only_a_device_in_use_on_this_side_is_known() -> None:
    club = Club(machines=2, shards=2)
    for user, gateway, status in (("here", 0, "dnd"), ("idle", 0, "away"), ("beyond", 1, "dnd")):
        club.client(user, gateways=[gateway]).ask(Set(status=status))
    club.run(S)
    club.part(ZONE[1:2], 10 * S)
    club.run(8 * S)
    users = ("here", "idle", "beyond", "nobody")
    assert states(club, *users) == ["active", "unknown", "unknown", "unknown"]
    club.run(10 * S)
    assert states(club, *users) == ["active", "idle", "active", "offline"]


# The recipe.


class App:
    """Runs the recipe of the manual. Nobody reads a message."""

    def __init__(self, club: Club) -> None:
        self.club, self.pushed, self._jobs = club, [], []
        names = {
            "presence": SimpleNamespace(absent=self._absent),
            "have_not_read": lambda users, _: users,
            "send_push": lambda users, _: self.pushed.extend(users),
            "run_later": lambda *job: self._jobs.append(job),
        }
        page = text_of(ROOT / "docs/backend.md")
        (recipe,) = [one for one in blocks(page, "python") if "def notify" in one]
        exec(recipe, names)  # noqa: S102  # the manual's own code
        self.notify = names["notify"]

    def _absent(self, users) -> Absent:
        return Absent({one.user: one.state for one in attention(self.club, *users)})

    def run_jobs(self, count: int = 100) -> None:
        while self._jobs and count:
            (seconds, job, *arguments), count = self._jobs.pop(), count - 1
            self.club.run(seconds * S)
            job(*arguments)


@pytest.mark.slow
def test_the_recipe_spares_all_at_their_desks_and_reaches_all_who_have_just_walked_away() -> None:
    club = Club(machines=1, shards=1)
    app, at_desk, walked = App(club), [], []
    for number, choice in enumerate(CHOICES):
        for users, name in ((at_desk, "desk"), (walked, "walked")):
            users.append(f"{name}-{number}")
            (tab := club.client(users[-1], gateways=[0])).ask(choice)
            if users is at_desk:
                keep_using(club, tab, choice.status if isinstance(choice, Set) else "online")
    club.run(S)
    app.notify([*at_desk, *walked, "offline"], "hello")
    assert app.pushed == ["offline"]
    app.run_jobs()
    assert sorted(app.pushed) == ["offline", *walked]


@pytest.mark.slow
def test_the_recipe_waits_after_a_restart_for_those_who_are_not_known_yet() -> None:
    club = one_node()
    app, (gone, *returning) = App(club), club.open_tabs(0)
    club.run(5 * S)
    gone.vanish()
    club.hold_back(returning, 45 * S)
    club.restart(ZONE[:1])
    club.run(5 * S)
    assert states(club, *PLAYERS) == ["unknown"] * len(PLAYERS)
    app.notify(PLAYERS, "hello")
    assert app.pushed == []
    app.run_jobs(3)
    assert app.pushed == [gone.name]


# What an `offline` webhook says.


def offline_webhooks(club: Club) -> list[Notify]:
    return [one for one in club.attempts if isinstance(one, Notify) and one.status == "offline"]


@pytest.mark.parametrize("is_shared", [True, False])
def test_an_offline_webhook_has_the_last_contact_that_her_status_has(is_shared) -> None:
    club = one_node()
    club.call(ShareLastSeen("ann", is_shared))
    tab = club.client("ann", gateways=[0])
    club.run(3 * S)
    tab.ask(Set(topic="room:hall"))
    went_at = club.now.wall
    club.run(100)
    tab.reachable = False
    club.drop(tab)
    assert club.run_until(lambda: bool(offline_webhooks(club)), 20 * S)
    (webhook,), (status,) = offline_webhooks(club), club.read([], ["ann"]).users
    assert webhook.at >= went_at + 15 * S
    assert webhook.last_seen == status.last_seen
    assert webhook.last_seen == (pytest.approx(went_at, abs=100) if is_shared else None)


@pytest.mark.slow
def test_a_kick_that_revokes_has_the_reason_kicked_at_any_gateway() -> None:
    club = Club()
    for number, user in enumerate(PLAYERS):
        club.client(user, gateways=[number % 3])
    club.run(3 * S)
    for user in PLAYERS:
        club.call(Kick(user, revoke=True))
    club.run(3 * S)
    assert [one.reason for one in offline_webhooks(club)] == ["kicked"] * len(PLAYERS)
    assert {one.reason for one in club.read([], PLAYERS).users} == {"kicked"}
