"""What a test can do with a page in any browser."""

import asyncio
import json
import time
from abc import ABC, abstractmethod
from pathlib import Path
from typing import Any, Final

LOOK_SECONDS: Final = 0.05


class NavigatedError(AssertionError):
    """The page was replaced before it answered."""


class Page(ABC):
    """One page of a browser."""

    @abstractmethod
    async def window(self) -> Page:
        """Open another page in a window of its own. It ends with this browser at the latest."""

    @abstractmethod
    async def open(self, url: str) -> None:
        """Go to a page."""

    @abstractmethod
    async def look(self, expression: str) -> Any:
        """Evaluate a JavaScript expression in the page."""

    @abstractmethod
    async def show(self, *, width: int, height: int) -> None:
        """Set the window size."""

    @abstractmethod
    async def screenshot(self, path: Path) -> None:
        """Save a screenshot as PNG."""

    async def _glance(self, expression: str) -> Any:
        try:
            return await self.look(expression)
        except NavigatedError:
            return None  # The next page may show it.

    async def until(self, what: str, expression: str, *, within_s: float = 15.0) -> Any:
        """Wait until an expression is truthy, and return its value."""
        deadline = time.monotonic() + within_s
        while not (found := await self._glance(expression)):
            if time.monotonic() > deadline:
                text = await self.look("document.body.innerText")
                raise AssertionError(
                    f"timed out after {within_s} s: {what}; the page shows:\n{text}"
                )
            await asyncio.sleep(LOOK_SECONDS)
        return found

    async def reads(self, selector: str, *texts: str, within_s: float = 15.0) -> None:
        """Wait until one element has all these texts."""
        words = "(one) => one.textContent"
        found = f"[...document.querySelectorAll({json.dumps(selector)})].map({words})"
        has_all = f"(text) => {json.dumps(texts)}.every((part) => text.includes(part))"
        await self.until(f"{selector} has {texts}", f"{found}.some({has_all})", within_s=within_s)
