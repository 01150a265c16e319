"""Runs work in parallel processes that never outlive the command."""

import multiprocessing
import signal
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ProcessPoolExecutor
from contextlib import contextmanager


@contextmanager
def in_processes[Work, Result](
    run: Callable[[Work], Result], work: Sequence[Work], jobs: int, prepare: Callable[[], None]
) -> Iterator[list[Future[Result]]]:
    """Yield a future for each piece of work, in order. Each process calls `prepare` first."""
    # `multiprocessing.Pool` would wait forever for the result of a process that died.
    pool = ProcessPoolExecutor(
        min(jobs, len(work)), multiprocessing.get_context("spawn"), initializer=prepare
    )
    try:
        with _sigint_blocked():
            futures = [pool.submit(run, one) for one in work]
        yield futures
    except BaseException:
        # The results are not needed, and a run may take another minute.
        for process in multiprocessing.active_children():
            process.terminate()
        raise
    finally:
        pool.shutdown(cancel_futures=True)


@contextmanager
def _sigint_blocked() -> Iterator[None]:
    """Defer SIGINT in this process, and block it permanently in children started meanwhile.

    A terminal sends Ctrl-C to the whole process group, and each child that is still starting would
    print a stack trace.
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
