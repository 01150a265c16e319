"""Checks the links and examples of the documents."""

import re
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

from tests.project_files import ROOT, all_files, markdown_files, name_of, report, text_of

FENCE = re.compile(r"^ {0,3}(```|~~~)")
LINK = re.compile(r"!?\[[^\]]*\]\(([^)\s]+)(?:\s+\"[^\"]*\")?\)")
HEADING = re.compile(r"^(#{1,6})\s+(.+?)\s*#*$")


def prose(text: str) -> list[str]:
    """Return the lines outside fenced blocks."""
    lines = []
    fenced = False
    for line in text.splitlines():
        if FENCE.match(line):
            fenced = not fenced
        elif not fenced:
            lines.append(line)
    return lines


def headings(text: str) -> list[tuple[int, str]]:
    """Return the level and title of each heading."""
    found = (HEADING.match(line) for line in prose(text))
    return [(len(match[1]), match[2]) for match in found if match]


def anchors(text: str) -> set[str]:
    """Return the anchors of a document's headings."""
    return {
        re.sub(r"[^\w\- ]", "", title.lower()).strip().replace(" ", "-")
        for _level, title in headings(text)
    }


def blocks(text: str, language: str) -> Iterator[str]:
    """Yield the fenced blocks of a language."""
    for match in re.finditer(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL):
        yield match[1]


def test_no_two_decisions_have_one_number() -> None:
    """Other files refer to decisions by number."""
    page = text_of(ROOT / "docs/internals/decisions.md")
    numbers = Counter(re.findall(r"^### (\d+)\. ", page, re.MULTILINE))
    assert numbers
    assert {number for number, count in numbers.items() if count > 1} == set()


def test_links_between_documents_resolve() -> None:
    """Each relative link names a file that exists, and each anchor a heading in it."""
    broken = []
    for path in markdown_files():
        for target in LINK.findall("\n".join(prose(text_of(path)))):
            if re.match(r"[a-z]+:", target):
                continue
            file, _, anchor = target.partition("#")
            goal = (path.parent / file).resolve() if file else path
            if not goal.exists() or not goal.is_relative_to(ROOT):
                broken.append(f"{name_of(path)}: {target}: no such file")
            elif anchor and goal.suffix == ".md" and anchor not in anchors(text_of(goal)):
                broken.append(f"{name_of(path)}: {target}: no such heading")
    assert not report(broken)


def test_each_document_and_heading_that_is_named_exists() -> None:
    """Covers error messages, alerts, comments and plain text, which the link check misses."""
    named = re.compile(
        r"(?<![\w/.*-])((?:docs/[\w/-]+|deploy/README|[A-Z]{3,})\.md)\b(?:#([\w-]+))?"
    )

    def exists(page: Path, anchor: str) -> bool:
        return page.exists() and (not anchor or anchor in anchors(text_of(page)))

    broken = [
        f"{name_of(path)}: {name} {anchor}"
        for path in all_files()
        if path != Path(__file__)
        for name, anchor in set(named.findall(text_of(path)))
        if not any(exists(folder / name, anchor) for folder in (ROOT, path.parent))
    ]
    assert not report(broken)
