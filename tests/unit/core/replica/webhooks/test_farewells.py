"""The id of a forgotten user leaves memory, unless its last webhook still waits."""

from presence_actors.core.replica.webhooks.farewells import Farewell, Farewells
from presence_actors.core.values import NotifiedValue

ANN = ("default/user:ann", "ann")


def test_a_farewell_is_dropped_after_its_time_unless_it_waits_to_be_sent() -> None:
    farewells = Farewells(kept_ms=10)
    farewell = Farewell(7, NotifiedValue("offline", 0, "online", 1), is_own=True)
    farewells.add(ANN, farewell, 0)
    farewells.drop_ended(10, is_waiting=lambda key: key == ANN)
    assert farewells.owed(ANN) is farewell
    farewell.is_sent = True
    farewells.drop_ended(20, is_waiting=lambda key: key == ANN)
    assert farewells.number_of(ANN) == 0
