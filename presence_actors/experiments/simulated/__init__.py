"""Plays a schedule on our production machines, in one thread and in virtual time.

`player` sets up a `sim.world.World` and runs it. `links` connects its servers and injects the
faults between them, `devices` runs the live users and the watchers, and `bulk` the other users.

Equal input gives an equal history in every process. The tests are in
`tests/simulation/experiments`.
"""

from presence_actors.experiments.simulated.player import play

__all__ = ["play"]
