"""A gateway stage with clients that have permissions, and with commands of app servers."""

from itertools import count

from presence_actors.core.commands import Command
from presence_actors.core.effects import Answer, CommandResult, GatewayEffect
from presence_actors.core.events import ActRequested, ClientConnected, PermitShown, QueryReceived
from presence_actors.core.grants import Grants, Names, Permit
from presence_actors.core.ids import ConnectionId
from presence_actors.core.vocabulary import Err, Hello, Identity
from tests.unit.core.builders import WALL
from tests.unit.core.gateway.gateway_stage import Stage, told


def grants(**patterns: list[str]) -> Grants:
    return Grants(**{name: Names.matching(given) for name, given in patterns.items()})


def token(
    user: str, *, issued: int = -5_000, token_id: str = "", **patterns: list[str]
) -> Identity:
    """Return a signed token. Without patterns it opens everything."""
    opens = grants(**patterns) if patterns else None
    return Identity("default", user, grants=opens, issued=WALL + issued, token_id=token_id)


def permit(
    user: str, *, issued: int = -5_000, expires: int = 9_000, token_id: str = "", **names: list[str]
) -> Permit:
    return Permit(
        namespace="default",
        user=user,
        issued=WALL + issued,
        expires=WALL + expires,
        grants=Grants(**{name: Names.literal(given) for name, given in names.items()}),
        token_id=token_id,
    )


def lost(effects: list[GatewayEffect], connection: ConnectionId) -> list[tuple[str, str]]:
    """Return the permissions that a client was told it has lost."""
    errors = (frame for frame in told(effects, connection) if isinstance(frame, Err))
    return [(err.action, err.topic) for err in errors]


class AccessStage(Stage):
    """A stage with a replica that sends revocations to the gateway, whatever it watches."""

    def __init__(self, **options: object) -> None:
        self._requests = count(1)
        super().__init__(**options)

    def opens(self, identity: Identity, session: str = "s1", resume: int = 0) -> ConnectionId:
        self.connections += 1
        connection = ConnectionId(self.connections)
        self.last = self.happens(ClientConnected(connection, identity))
        self.last += self.says(connection, Hello(session=session, resume=resume)) + self.ticks()
        return connection

    def shows(self, connection: ConnectionId, shown: Permit) -> object:
        (answer,) = told(self.happens(PermitShown(connection, shown, request=1)), connection)
        return answer

    def commands(self, command: Command, **caller: object) -> CommandResult:
        """Run a command. `last` has all effects until a scan for revoked tokens has run."""
        before = len(self.replica.chosen)
        self.last = self.happens(ActRequested(next(self._requests), "default", command, **caller))
        self.last += self.ticks()
        self.last += self.hears(self.replica.says(durable=self.replica.chosen[before:]))
        self.last += self.passes(self.knobs.snapshot_wait_ms)
        (result,) = [effect for effect in self.last if isinstance(effect, CommandResult)]
        return result

    def queries(
        self, identity: Identity, topics: list[str], users: list[str], **more: object
    ) -> Answer:
        request = next(self._requests)
        query = QueryReceived(request, "default", topics, users, identity=identity, **more)
        effects = self.happens(query) + self.passes(self.knobs.snapshot_wait_ms)
        (answer,) = [effect for effect in effects if isinstance(effect, Answer)]
        return answer

    def present(self, room: str) -> list[str]:
        rows = self.replica.rows.values()
        return [row.key[1] for row in rows if row.live and row.key[0] == f"default/{room}"]
