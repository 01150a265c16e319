"""The pages of experiments in a real browser, on a desk and on a phone."""

import asyncio
import shutil
from pathlib import Path
from typing import Final

import pytest

from presence_actors.lab.experiments.definition import Strategy
from presence_actors.lab.experiments.report import figures
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.pages import (
    write_comparison,
    write_overview,
    write_report,
)
from presence_actors.lab.experiments.report.sweep_page import write_sweep
from presence_actors.lab.experiments.results import Sweep
from tests.integration.browser.chromium import Chromium
from tests.long_runs import variants
from tests.reports import GOLDEN, GOLDEN_V2, GOLDEN_V5, PLOTS, quick_report

pytestmark = pytest.mark.browser

LONG_NAME: Final = "<reports>/" + "long" * 20
#: Every address that the page loads, unless the page contains the data.
_LOADED: Final = """[
  ...performance.getEntriesByType("resource").map((one) => one.name),
  ...[...document.querySelectorAll("[src], link")].map((one) => one.src ?? one.href),
].filter((address) => !address.startsWith("data:"))"""
#: Elements that overflow horizontally.
_BURST: Final = """[document.scrollingElement, ...document.querySelectorAll(
  ".sheet, .card, figure, pre, td, th, h3")]
  .filter((one) => one.scrollWidth > one.clientWidth + 1)
  .map((one) => one.outerHTML.slice(0, 200))"""
#: {plot: the width of each panel on the screen, as a multiple of its own width}
_SCALES: Final = """Object.fromEntries([...document.querySelectorAll("figure")].map((figure) => [
  figure.id.replace("plot-", ""),
  [...figure.querySelectorAll("img")].map((one) => one.naturalHeight && one.height
    && one.width / one.naturalWidth),
]))"""
#: Labels that reach beyond their panel, or that overlap another label.
_UNREADABLE: Final = """[...document.images].flatMap((image) => {
  const bytes = Uint8Array.from(atob(image.src.split(",")[1]), (one) => one.charCodeAt(0))
  const parsed = new DOMParser().parseFromString(new TextDecoder().decode(bytes), "image/svg+xml")
  const svg = document.body.appendChild(parsed.documentElement)
  const frame = svg.getBoundingClientRect()
  const labels = [...svg.querySelectorAll("text")].map((one) => [one, one.getBoundingClientRect()])
  const meet = (a, b) => Math.min(a.right, b.right) - Math.max(a.left, b.left) > 1
    && Math.min(a.bottom, b.bottom) - Math.max(a.top, b.top) > 3
  const bad = labels.filter(([label, box]) => box.left < frame.left || box.right > frame.right
    || box.top < frame.top || box.bottom > frame.bottom
    || labels.some(([other, its]) => other !== label && meet(box, its)))
  svg.remove()
  return bad.map(([label]) => `${image.alt}: ${label.textContent}`)
})"""


async def check(browser: Chromium, page: Path) -> list[str]:
    """Open a page at both widths, check its layout, and return the names of its plots."""
    address = page.as_uri()
    await browser.open(address)
    await browser.until(
        "the page", f"document.URL === {address!r} && document.readyState === 'complete'"
    )
    for width in (1280, 390):
        await browser.show(width=width, height=900)
        assert await browser.look(_BURST) == [], width
        scales = await browser.look(_SCALES)
        # Labels have 11 to 12 pixels at full size. A desktop's scroll bar takes 15 of the width.
        assert all(panels and min(panels) > 0.9 for panels in scales.values()), (width, scales)
    assert await browser.look(_UNREADABLE) == []
    assert await browser.look(_LOADED) == []
    assert browser.complaints == []
    return await browser.look(f"Object.keys({_SCALES})")


@pytest.mark.parametrize("exports", variants(False, True), ids=["pages", "with exports"])
def test_each_page_shows_its_plots_without_any_other_file(
    browser_program, tmp_path, monkeypatch, exports
):
    if not exports:
        # No page shows these, and they take most of the time. The tests of `report/` draw both.
        for name in ("_png", "_pdf"):
            monkeypatch.setattr(figures, name, lambda *_: b"")
    report = read_report(GOLDEN_V2)
    models = (Strategy.GOSSIP_MARKED, Strategy.TTL)
    other = quick_report("never-heal", sites=3, strategies=models, ttl_ms=(10_000,))
    sweep = Sweep("duration", {"12s": other, "20s": read_report(GOLDEN_V5)}, "presence experiment")
    written = [
        write_report(report, tmp_path / "out", {"playing": 7.0}),
        write_comparison({"first": read_report(GOLDEN), LONG_NAME: other}, tmp_path / "out"),
        write_overview([report, other], {"zone-cut": "it needs four hosts"}, tmp_path / "out"),
        write_sweep(sweep, tmp_path / "out"),
    ]
    single, comparison, overview, swept = (Path(shutil.copy(page, tmp_path)) for page in written)

    async def scenario() -> None:
        async with Chromium(browser_program, tmp_path / "profile") as browser:
            assert await check(browser, single) == list(PLOTS)
            command = await browser.look("document.querySelector('pre').innerText")
            assert command.strip() == report.provenance.command

            plots = await check(browser, comparison)
            assert plots
            assert all((tmp_path / "out" / f"{name}.png").exists() for name in plots)
            first = await browser.look("document.querySelector('#parameters').textContent")
            assert f"Topology#1 firsthalves#2 {LONG_NAME}never-heal" in first

            await check(browser, overview)
            assert await check(browser, swept) == ["sweep"]

    asyncio.run(scenario())
