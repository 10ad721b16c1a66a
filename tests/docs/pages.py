# SPDX-License-Identifier: Apache-2.0
"""The project's Markdown pages, parsed the way GitHub shows them."""

import os
import re
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token

# Build output, broker data and installed packages: their pages are not ours.
FOREIGN = {"target", "data", "node_modules"}


class Page:
    def __init__(self, path: Path) -> None:
        self.path = path.resolve()
        self._tokens = MarkdownIt().enable("table").parse(path.read_text(encoding="utf-8"))

    def anchors(self) -> set[str]:
        """The anchor of each heading. A repeated heading gets -1, -2 and so on."""
        anchors: set[str] = set()
        for opening, heading in zip(self._tokens, self._tokens[1:], strict=False):
            if opening.type != "heading_open":
                continue
            text = "".join(part.content for part in heading.children or () if part.type in ("text", "code_inline"))
            anchor = slug = re.sub(r"[^\w\- ]", "", text.lower()).replace(" ", "-")
            repeats = 0
            while anchor in anchors:
                repeats += 1
                anchor = f"{slug}-{repeats}"
            anchors.add(anchor)
        return anchors

    def local_links(self) -> Iterator[tuple[str, Path, str]]:
        """Each link or image without a host: as written, its file, and its anchor."""
        for token in self._tokens:
            for part in token.children or ():
                written = str(part.attrGet("href") or part.attrGet("src") or "")
                url = urlsplit(written)
                if written and not url.scheme and not url.netloc:
                    target = (self.path.parent / unquote(url.path)).resolve() if url.path else self.path
                    yield written, target, unquote(url.fragment)

    def broken_links(self) -> list[str]:
        return [
            written
            for written, target, anchor in self.local_links()
            if not target.exists() or (anchor and target.suffix == ".md" and anchor not in Page(target).anchors())
        ]

    def code_by_heading(self) -> dict[str, list[str]]:
        """The texts of the blocks below each heading."""
        found: dict[str, list[str]] = {}
        for before, token in zip(self._tokens, self._tokens[1:], strict=False):
            if before.type == "heading_open":
                blocks = found.setdefault(token.content, [])
            elif token.type in ("fence", "code_block"):
                blocks.append(token.content)
        return found

    def code_blocks(self) -> list[Token]:
        """Fenced and indented blocks, in order."""
        return [token for token in self._tokens if token.type in ("fence", "code_block")]


def page_paths(root: Path) -> list[Path]:
    found = []
    for folder, subfolders, files in os.walk(root):
        subfolders[:] = [name for name in subfolders if name not in FOREIGN and not name.startswith(".")]
        found += [Path(folder, name) for name in files if name.endswith(".md")]
    return sorted(found)
