# SPDX-License-Identifier: Apache-2.0
"""The project's Markdown pages, parsed the way GitHub shows them."""

import dataclasses
import os
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote, urlsplit

from markdown_it import MarkdownIt
from markdown_it.token import Token

# Build output, broker data and installed packages: their pages are not ours.
FOREIGN = {"target", "data", "node_modules"}
# A block without a language counts as commands, so that it cannot go untested.
SHELLS = {"console", "sh", "bash", "shell", ""}


@dataclasses.dataclass(frozen=True)
class Command:
    text: str
    # The output that the page shows; None if the block is not one that shows output.
    shown: str | None = None


@dataclasses.dataclass(frozen=True)
class Block:
    # FILE:LINE
    place: str
    heading: str
    # The text between the previous block or heading and this block.
    introduction: str
    language: str
    text: str

    @property
    def is_shell(self) -> bool:
        return self.language in SHELLS

    def commands(self) -> list[Command]:
        """examples.py describes the format."""
        assert self.is_shell, f"{self.place} has no commands"
        if self.language != "console":
            return [Command(text) for text in split_commands(self.text)]
        found, rest = [], self.text
        while rest:
            assert rest.startswith("$ "), f"{self.place} does not begin with a command"
            text = next(split_commands(rest[2:]))
            rest = rest[2 + len(text) :]
            shown = re.split(r"^\$ ", rest, maxsplit=1, flags=re.MULTILINE)[0]
            found.append(Command(text, shown))
            rest = rest[len(shown) :]
        return found

    def code(self) -> str:
        """The text, without the prompts and the output of a `console` block."""
        return "".join(command.text for command in self.commands()) if self.language == "console" else self.text

    def replace(self, old: str, new: str) -> Block:
        """Fills in a placeholder."""
        assert old in self.text, f"{self.place} lacks {old}"
        return dataclasses.replace(self, text=self.text.replace(old, new))


def split_commands(script: str) -> Iterator[str]:
    text = ""
    for line in script.splitlines(keepends=True):
        text += line
        # not the exit status, because bash only warns of a heredoc without its end
        complaint = subprocess.run(["bash", "-n"], input=text.encode(), capture_output=True, check=False).stderr
        if not complaint and not line.endswith("\\\n"):
            yield text
            text = ""
    assert not text, f"the command is incomplete:\n{text}"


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

    def blocks(self) -> list[Block]:
        found, heading, introduction = [], "", ""
        for before, token in zip([None, *self._tokens], self._tokens, strict=False):
            if before and before.type == "heading_open":
                heading, introduction = token.content, ""
            elif token.type == "inline":
                introduction += f"{token.content}\n"
            elif token.type in ("fence", "code_block"):
                found.append(Block(f"{self.path}:{token.map[0] + 1}", heading, introduction, token.info, token.content))
                introduction = ""
        return found

    def headings(self) -> list[str]:
        pairs = zip(self._tokens, self._tokens[1:], strict=False)
        return [heading.content for opening, heading in pairs if opening.type == "heading_open"]

    def code_by_heading(self) -> dict[str, list[str]]:
        """The code of the blocks below each heading."""
        blocks = self.blocks()
        return {heading: [block.code() for block in blocks if block.heading == heading] for heading in self.headings()}

    def code_spans(self) -> list[str]:
        """The code within sentences and table cells."""
        return [part.content for token in self._tokens for part in token.children or () if part.type == "code_inline"]

    def code_blocks(self) -> list[Token]:
        """Fenced and indented blocks, in order."""
        return [token for token in self._tokens if token.type in ("fence", "code_block")]


def page_paths(root: Path) -> list[Path]:
    found = []
    for folder, subfolders, files in os.walk(root):
        subfolders[:] = [name for name in subfolders if name not in FOREIGN and not name.startswith(".")]
        found += [Path(folder, name) for name in files if name.endswith(".md")]
    return sorted(found)
