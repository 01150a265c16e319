"""Provides a healthy run for tests that break one thing in it."""

from collections.abc import Callable, Iterator

import msgspec

from presence_actors.lab.sim.cluster.network import TrafficMeter
from presence_actors.lab.sim.history import Device
from presence_actors.lab.sim.plan import AppServerPlan
from presence_actors.lab.sim.plan_generator import Options, draw_plan
from presence_actors.lab.sim.swarm.scenario import Swarm
from presence_actors.lab.sim.swarm.scene import Scene
from presence_actors.lab.sim.swarm.watcher_checks import EventCheckState, apply_events, read_events

__all__ = ["CALM", "healthy_run", "pass_time", "reported", "room_member", "run_checker"]

CALM = Options(scenario="calm", people=8, app=False)
_STEP_MS = 500


def healthy_run(*, app: AppServerPlan | None = None) -> Swarm:
    """Return a run in which all users have arrived and stopped acting."""
    swarm = Swarm(msgspec.structs.replace(draw_plan(2, CALM), app=app))
    swarm.app.begin()
    swarm.workload.begin()
    swarm.world.network.meter = TrafficMeter(frozenset(swarm.plan.core))
    for _ in range(40):
        swarm.world.run(_STEP_MS)
        swarm.scene.observe()
    swarm.workload.quiesce()
    swarm.world.run(2_000)
    swarm.scene.observe()
    return swarm


def pass_time(swarm: Swarm, span_ms: int) -> list[str]:
    """Advance time with the per-step checkers. Return the first violation's messages, if any."""
    end_ms = swarm.world.elapsed_ms + span_ms
    while swarm.world.elapsed_ms < end_ms:
        swarm.world.run(min(_STEP_MS, end_ms - swarm.world.elapsed_ms))
        swarm.scene.observe()
        violation = swarm.checkers.step()
        if violation is not None:
            assert violation.at_ms == swarm.world.elapsed_ms
            return [f"{violation.invariant}: {what}" for what in violation.what]
    return []


def run_checker(
    swarm: Swarm, span_ms: int, check: Callable[[Scene, EventCheckState], Iterator[str]]
) -> list[str]:
    """Advance time with only one event checker, and return all of its messages."""
    state, messages = swarm.checkers.readers, list[str]()
    end_ms = swarm.world.elapsed_ms + span_ms
    while swarm.world.elapsed_ms < end_ms:
        swarm.world.run(_STEP_MS)
        swarm.scene.observe()
        read_events(swarm.scene, state)
        messages += check(swarm.scene, state)
        apply_events(swarm.scene, state)
    return messages


def reported(messages: list[str], invariant: str, text: str) -> bool:
    """Return whether a message for this invariant contains `text`."""
    return any(what.startswith(f"{invariant}: ") and text in what for what in messages)


def room_member(swarm: Swarm) -> Device:
    """Return a device that is in a room and is the only device of a watched user."""
    return next(
        device
        for device in swarm.history.devices
        if device.is_up
        and device.client.machine.rooms
        and len(swarm.history.of_user(device.persona.user)) == 1
    )
