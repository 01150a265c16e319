"""Builds HTML. Any string that is not `Html` is escaped."""

import html
import re
from collections.abc import Iterable, Mapping, Sequence
from importlib import resources
from typing import Final

__all__ = ["Html", "definitions", "document", "note", "section", "table", "tag"]

#: The browser refuses anything that is not in the file itself.
_POLICY: Final = "default-src 'none'; img-src data:; style-src 'unsafe-inline'"
#: The space between a number and its unit, at which no line may break.
_BEFORE_UNIT: Final = re.compile(r"(?<=\d) (?=(?:m?s|min|h|[kMG]?B)\b|%)")
_VOID: Final = ("br", "img", "link", "meta")


class Html(str):
    """Markup whose text is already escaped."""

    __slots__ = ()


def tag(element: str, /, *children: str, **attributes: str) -> Html:
    """Return an element. `class_` stands for the attribute `class`, and `data_x` for `data-x`."""
    opening = element + "".join(
        f' {key.rstrip("_").replace("_", "-")}="{html.escape(value)}"'
        for key, value in attributes.items()
    )
    if element in _VOID:
        return Html(f"<{opening}>")
    inner = "".join(child if isinstance(child, Html) else _escaped(child) for child in children)
    return Html(f"<{opening}>{inner}</{element}>")


def _escaped(text: str) -> str:
    return _BEFORE_UNIT.sub("\N{NO-BREAK SPACE}", html.escape(text, quote=False))


def note(text: str) -> Html:
    """Return a small line to put under a value, or nothing if the text is empty."""
    return tag("small", text) if text else Html()


def section(anchor: str, title: str, *children: str) -> Html:
    """Return a section with a heading."""
    return tag("section", tag("h2", title), *children, id=anchor)


def definitions(terms: Mapping[str, str], kind: str = "terms") -> Html:
    """Return a list of terms, each with its value."""
    items = (tag("div", tag("dt", term), tag("dd", value)) for term, value in terms.items())
    return tag("dl", *items, class_=kind)


def table(heads: Sequence[str], rows: Iterable[Sequence[str]], kind: str) -> Html:
    """Return a table whose first column names the rows.

    Each cell repeats the head of its column. A phone shows that copy, and wraps the rows.
    """
    body = (
        tag(
            "tr",
            tag("th", name, scope="row"),
            *(
                tag("td", tag("span", head, class_="head"), cell)
                for head, cell in zip(heads[1:], cells, strict=True)
            ),
        )
        for name, *cells in rows
    )
    top = tag("tr", *(tag("th", head, scope="col") for head in heads))
    whole = tag("table", tag("thead", top), tag("tbody", *body), class_=kind)
    return tag("div", whole, class_="sheet")


def document(title: str, *body: str) -> bytes:
    """Return a whole page."""
    style = resources.files(__package__).joinpath("style.css").read_text(encoding="utf-8")
    head = tag(
        "head",
        tag("meta", charset="utf-8"),
        tag("meta", name="viewport", content="width=device-width, initial-scale=1"),
        tag("meta", http_equiv="Content-Security-Policy", content=_POLICY),
        tag("title", title),
        tag("link", rel="icon", href="data:,"),
        tag("style", Html(style)),
    )
    page = tag("html", head, tag("body", tag("main", *body)), lang="en")
    return f"<!doctype html>\n{page}\n".encode(errors="replace")
