"""The permits that a client has shown."""

import msgspec

from presence_actors.core.gateway.access.credentials import Credentials
from presence_actors.core.grants import Permit
from tests.unit.core.builders import WALL
from tests.unit.core.gateway.access_stage import permit, token


def test_a_permit_that_is_shown_again_is_compared_once_and_not_for_each_name():
    compared = []

    class Counted(Permit, frozen=True):
        def __ne__(self, other):
            compared.append(other)
            return False

    fields = msgspec.structs.asdict(permit("ann", users=[f"u{n}" for n in range(1_000)]))
    credentials, again = Credentials(token("ann"), WALL, [Counted(**fields)]), Counted(**fields)
    credentials.drop_expired(WALL)
    assert credentials.add(again)
    (kept,) = credentials.permits_for("user:u999")
    assert (len(compared), kept is again) == (1, True)
