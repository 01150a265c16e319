"""Compares 2,000 rows that have a React hook each with the same rows under one hook.

A production build of Vite runs in Chromium. The time runs from the first render until every row has
its status, and includes connecting and fetching the permit.
"""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from benchmarks.runner import RunContext, Runner
from presence_actors.lab.bench.figures import Figure
from presence_actors.lab.bench.results import InvalidRun
from tests.integration.browser.chromium import Chromium, find_chromium
from tests.integration.browser.vite_app import ViteApp, build


def rows(context: RunContext) -> Iterator[Figure]:
    """Load the two pages in turn, with and without a delay."""
    built, count = build(context.folder / "app"), 1 if context.options.quick else 7
    for ms in (150, 0):
        app = ViteApp(built, round_trip_ms=ms)
        each, one = asyncio.run(_load(app, context.folder / f"profile-{ms}", count))
        yield Figure(f"a hook per row, round trip {ms} ms", count, each, "ms", one, "one hook", 2)


async def _load(app: ViteApp, profile: Path, count: int) -> list[float]:
    """Return the median milliseconds of each page, after one load that warms the browser up."""
    if (program := find_chromium()) is None:
        raise InvalidRun("this benchmark needs Chromium")
    times: dict[str, list[float]] = {"Rows": [], "List": []}
    async with app, Chromium(program, profile) as page:
        for name in [*times] * (count + 1):
            await page.open(f"{app.url}/index.html?page={name}")
            loaded = f"location.search.endsWith('{name}') && window.loadedMs"
            times[name].append(await page.until("all statuses", loaded))
    if app.permits != 2 * (count + 1):
        raise InvalidRun(f"{2 * (count + 1)} pages have fetched {app.permits} permits")
    return [median(values[1:]) for values in times.values()]


if __name__ == "__main__":
    Runner("React hooks", [rows], quick="one load of each page").run()
