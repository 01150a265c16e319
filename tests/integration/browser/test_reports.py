"""The pages of experiments in a real browser, on a desk and on a phone."""

import asyncio
from pathlib import Path
from typing import Final

import pytest

from presence_actors.lab.experiments.definition import Strategy
from presence_actors.lab.experiments.report.files import read_report
from presence_actors.lab.experiments.report.page import write_study
from presence_actors.lab.experiments.report.study import Kind, Study
from tests.integration.browser.chromium import Chromium
from tests.reports import GOLDEN_V2, GOLDEN_V7, comparison, quick_report

pytestmark = pytest.mark.browser

LONG_NAME: Final = "<reports>/" + "long" * 20
#: Every address that the page loads, unless the page contains the data.
_LOADED: Final = """[
  ...performance.getEntriesByType("resource").map((one) => one.name),
  ...[...document.querySelectorAll("[src], link")].map((one) => one.src ?? one.href),
].filter((address) => !address.startsWith("data:"))"""
#: Elements that overflow horizontally, apart from the sheets, which scroll.
_BURST: Final = """[document.scrollingElement, ...document.querySelectorAll("figure, pre, td, th")]
  .filter((one) => one.scrollWidth > one.clientWidth + 1)
  .map((one) => one.outerHTML.slice(0, 200))"""
#: {plot: its width on the screen, as a multiple of its own width}
_SCALES: Final = """Object.fromEntries([...document.images].map((image) => [
  image.closest("figure").id.replace("plot-", ""), image.width / image.naturalWidth,
]))"""
#: Labels that reach beyond their plot, or that overlap another label.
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
    await browser.look("document.querySelectorAll('details').forEach((one) => one.open = true)")
    for width in (1280, 390):
        await browser.show(width=width, height=900)
        assert await browser.look(_BURST) == [], width
        scales = await browser.look(_SCALES)
        # Labels have 12 pixels at full size.
        assert min(scales.values()) > 0.9, (width, scales)
    assert await browser.look(_UNREADABLE) == []
    assert await browser.look(_LOADED) == []
    assert browser.complaints == []
    return await browser.look(f"Object.keys({_SCALES})")


def test_each_page_shows_its_plots_without_any_other_file(browser_program, tmp_path):
    old, new = read_report(GOLDEN_V2), read_report(GOLDEN_V7)
    models = (Strategy.GOSSIP_MARKED, Strategy.TTL)
    other = quick_report("never-heal", sites=3, strategies=models, ttl_ms=(10_000,))
    swept = {("12s", "9s"): other, ("20s", "9s"): new, ("20s", "20s"): other}
    studies = {
        ("beliefs",): Study.of(old),
        ("beliefs", "time-to-detect"): Study.of(new),
        ("compare",): comparison(first=new, **{LONG_NAME: other}),
        ("sweep",): Study(Kind.SWEEP, ("duration", "lease"), swept, (), "presence experiment"),
    }

    async def scenario() -> None:
        async with Chromium(browser_program, tmp_path / "profile") as browser:
            for plots, study in studies.items():
                alone = write_study(study, tmp_path / "out").move(tmp_path / f"{plots[-1]}.html")
                assert await check(browser, alone) == list(plots)

    asyncio.run(scenario())
