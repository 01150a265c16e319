"""The order of a tick's jobs, their timers and their budget."""

from functools import partial

from presence_actors.core.gateway.scheduler import Scheduler, Sweeps
from presence_actors.core.limits import WORK_PER_TICK
from presence_actors.core.shared.lease import NEVER, LeaseTable, StallGuard, Timer


def scheduler_of(*timers):
    """Return a scheduler, and the list in which each job notes its number."""
    scheduler, ran = Scheduler(StallGuard(0, stall_ms=1_000, span_ms=500)), []
    scheduler.jobs = {timer: partial(ran.append, n) for n, timer in enumerate(timers)}
    return scheduler, ran


def test_due_jobs_run_in_their_order_whichever_was_due_first():
    scheduler, ran = scheduler_of(Timer(), Timer(), Timer())
    for timer, at in zip(scheduler.jobs, (9, 30, 1), strict=True):
        timer.wake(at)
    assert (scheduler.run(10), ran) == (30, [0, 2])


def test_waiters_join_every_tick_and_cause_none():
    waiters = ["request"]
    scheduler, ran = scheduler_of(Timer(waiters=waiters))
    assert (scheduler.run(1), scheduler.run(2), ran) == (NEVER, NEVER, [0, 0])
    waiters.clear()
    assert (scheduler.run(3), ran) == (NEVER, [0, 0])


def test_a_renewed_lease_causes_no_tick_once_it_is_pruned():
    scheduler, ran = scheduler_of(timer := Timer())
    leases = LeaseTable(timer)
    leases.renew("ann", 100)
    leases.renew("ann", 900)
    scheduler.prune(500)
    assert (scheduler.run(100), ran) == (900, [])


def test_busy_jobs_share_one_budget_and_none_starves():
    scheduler, done = scheduler_of()
    for job in range(12):
        sweeps = Sweeps(scheduler, Timer())
        sweeps.add("all", [job] * 2 * WORK_PER_TICK, lambda one: done.append(one) or 1)
        scheduler.jobs[sweeps.timer] = sweeps.run
    assert scheduler.run(1) <= 1
    assert (done.count(0), len(set(done))) == (WORK_PER_TICK, 12)
    assert len(done) <= 8 * WORK_PER_TICK
