"""The blocks of commands in the operations guide, by their headings."""

import re
from typing import NamedTuple


class Block(NamedTuple):
    """The `number`th block of commands below a heading, counted from 1."""

    heading: str
    number: int = 1

    def __str__(self) -> str:
        return f"block {self.number} below {self.heading!r}"


class Document:
    """A Markdown text."""

    def __init__(self, text: str) -> None:
        self.blocks: dict[Block, str] = {}
        self.headings: list[str] = []
        for found in re.finditer(r"^ *```(\w*)\n(.*?)^ *```$|^#+ ([^\n]*)$", text, re.MULTILINE | re.DOTALL):
            language, commands, heading = found.groups()
            if heading:
                self.headings.append(heading)
            elif language in ("sh", "bash", "shell", "console"):
                earlier = sum(block.heading == self.headings[-1] for block in self.blocks)
                self.blocks[Block(self.headings[-1], earlier + 1)] = commands

    def mismatches(self, accounted: set[Block], prose: set[str]) -> list[str]:
        """Blocks that are not accounted for, sections without commands that are not known as prose, and the reverse."""
        bare = set(self.headings) - {block.heading for block in self.blocks}
        return [
            *(f"no drill runs {block}" for block in sorted(self.blocks.keys() - accounted)),
            *(f"the guide has no {block}" for block in sorted(accounted - self.blocks.keys())),
            *(f"{heading!r} has no commands: add them, or list it as prose" for heading in sorted(bare - prose)),
            *(f"{heading!r} is no section without commands" for heading in sorted(prose - bare)),
        ]
