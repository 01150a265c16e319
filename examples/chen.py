"""The failure detector NFD-S of Chen, Toueg and Aguilera, measured beside their formula.

Run: python examples/chen.py [FOLDER [FLAGS OF THE EXPERIMENT]]

The paper is "On the Quality of Service of Failure Detectors" (2002). Each site sends a heartbeat
every second, over links that lose 1 % and have an exponential delay with a mean of 20 ms. The
detector suspects a site whose latest heartbeat was sent `bound` ago, so it detects every crash
within that time. The shorter the bound, the more often it is mistaken.
"""

import csv
import math
import subprocess
import sys
from functools import partial
from pathlib import Path

from msgspec import msgpack

from presence_actors.sim.strategy import ModelWorld, Session, Site, Status, initial_sessions

PERIOD_MS, DELAY_MS, LOSS = 1_000, 20, 0.01
BOUNDS_MS = (1_060, 1_100, 1_500, 2_000, 2_020, 2_040, 2_080, 2_500)


class Detector(Site):
    """Shows its own users, and those in the latest heartbeat of each site that it trusts."""

    def __init__(self, world: ModelWorld, number: int, sites: list[Detector], bound: int) -> None:
        super().__init__(world, number)
        self.sites, self.bound_ms = sites, bound
        #: For each site, the status of each of its users, and until when the site is trusted.
        self.lists = [
            {one.user: one.status for one in initial_sessions(world.schedule, site)}
            for site in world.sites
        ]
        self.trusted_ms = [bound] * len(world.sites)
        self.sessions = {one.key: one for one in initial_sessions(world.schedule, number)}
        world.every(PERIOD_MS, self._beat, first_ms=0)

    def on_session(self, session: Session) -> None:
        """Store a change at this site. The next heartbeat has it."""
        self.sessions[session.key] = session
        live = (one for one in self.sessions.values() if one.end is None)
        self.lists[self.number] = {one.user: one.status for one in live}
        self.publish([session.user])

    def on_restart(self) -> None:
        """Forget the own sessions, and trust each other site for one more bound."""
        self.sessions, self.lists[self.number] = {}, {}
        self.trusted_ms = [self.world.now + self.bound_ms] * len(self.sites)
        self.world.at(self.world.now + self.bound_ms, partial(self.publish, self.users))

    def belief(self, user: int) -> tuple[Status, str]:
        """Return the status to show, and the cause that a report quotes if it is wrong."""
        for site, users in enumerate(self.lists):
            if user in users and (site == self.number or self.world.now < self.trusted_ms[site]):
                return users[user], "a fresh heartbeat listed the user"
        return Status.OFFLINE, "no fresh heartbeat listed the user"

    def _beat(self) -> None:
        frame = msgpack.encode((self.number, self.world.now, self.lists[self.number]))
        for site in self.sites:
            if site is not self:
                self.world.send((self.number, site.number), frame, site.on_beat)

    def on_beat(self, frame: bytes) -> None:
        """Trust the sender until the bound has passed since it sent this heartbeat."""
        site, sent_ms, users = _DECODER.decode(frame)
        before, until_ms = self.lists[site], sent_ms + self.bound_ms
        if until_ms > self.world.now:
            is_news = users != before or self.trusted_ms[site] <= self.world.now
            self.lists[site], self.trusted_ms[site] = users, until_ms
            self.world.at(until_ms, partial(self._check, site))
            if is_news:
                self.publish(before | users)

    def _check(self, site: int) -> None:
        if self.trusted_ms[site] <= self.world.now:
            self.publish(self.lists[site])


_DECODER = msgpack.Decoder(tuple[int, int, dict[int, Status]])


def start(world: ModelWorld, bound: int = 2_000) -> list[Detector]:
    """Return one site for each site of the world. `--arguments bound=1.5s` sets the bound."""
    sites: list[Detector] = []
    sites += [Detector(world, number, sites, bound) for number in world.sites]
    return sites


def mistakes_per_hour(bound_ms: int) -> float:
    """Return the rate of mistakes by the paper's Theorem 5.

    A mistake begins when one heartbeat has arrived within the bound, and no later one by then.
    """

    def is_missing(after_ms: int) -> float:
        return LOSS + (1 - LOSS) * math.exp(-after_ms / DELAY_MS)

    later = math.prod(map(is_missing, range(bound_ms - PERIOD_MS, 0, -PERIOD_MS)))
    return (1 - is_missing(bound_ms)) * later * 3_600_000 / PERIOD_MS


def measure(bounds_ms: tuple[int, ...], length: str, folder: Path, *flags: str) -> list[float]:
    """Sweep the bound in an experiment of nine sites, and return the mistakes per hour."""
    command = [sys.executable, "-m", "presence_actors.cli", "experiment", "custom"]
    command += ["--faults", f"1s loss {LOSS}; 1s delay {DELAY_MS}ms exponential", "--for", length]
    command += ["--strategies", __file__, "--sites", "9", "--users", "9", "--actions", "0"]
    command += ["--arguments", "bound=" + ",".join(f"{bound}ms" for bound in bounds_ms)]
    command += ["--no-plots", "--no-histories", "--out", str(folder), *flags]
    subprocess.run(command, check=True)  # noqa: S603  # our own command
    with (folder / "sweep.csv").open() as table:
        return [float(row["remote_mistake_rate"]) for row in csv.DictReader(table)]


def draw(bounds_ms: tuple[int, ...], rates: list[float], path: Path) -> None:
    """Plot the measured rates and the formula."""
    from matplotlib.figure import Figure  # noqa: PLC0415  # a run needs only the strategy

    figure = Figure(figsize=(6.4, 3.6), layout="constrained")
    axes, curve = figure.subplots(), range(PERIOD_MS + 20, max(bounds_ms) + 100)
    axes.semilogy(curve, [*map(mistakes_per_hour, curve)], color="grey", label="Theorem 5")
    axes.semilogy(bounds_ms, rates, "o", color="#0072b2", label="Measured")
    axes.set(xlabel="Bound on the time to detect a crash (ms)", ylabel="Mistakes per hour")
    axes.legend()
    figure.savefig(path, dpi=150)


if __name__ == "__main__":
    out = Path(sys.argv[1] if sys.argv[1:] else "chen")
    measured = measure(BOUNDS_MS, "24h", out, *sys.argv[2:])
    for bound_ms, rate in zip(BOUNDS_MS, measured, strict=True):
        error = rate / mistakes_per_hour(bound_ms) - 1
        print(f"{bound_ms} ms: {rate:.3g} mistakes an hour, {error:+.1%} from the formula")
    draw(BOUNDS_MS, measured, out / "chen.png")
    print(f"Plot: {out / 'chen.png'}")
