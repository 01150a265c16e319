"""A click of a test reaches the element that it names, or what covers it, and nothing else."""

from urllib.parse import quote

import pytest

from tests.integration.browser.chromium import Chromium

pytestmark = pytest.mark.browser

_PAGE = """<script>hits = []</script><style>p { height: 50px; margin: 0 }</style>
<body onclick="hits.push(event.target.id)"><p id=late hidden></p><p id=aim></p>"""


async def test_a_click_follows_an_element_that_moves_and_hits_its_cover(browser_program, tmp_path):
    async with Chromium(browser_program, tmp_path / "profile") as page:
        await page.open(f"data:text/html,{quote(_PAGE)}")
        await page.until("the page", "!!window.aim")
        await page.look("onmousedown = () => (late.hidden = false)")
        await page.click("#aim")
        assert await page.look("hits") == ["aim"]
        await page.look("late.style = 'position: fixed; inset: 0; height: 100%'")
        await page.click("#aim")
        assert await page.look("hits") == ["aim", "late"]
