"""Formats HCL in the style of HashiCorp's tools, preserving comments."""

import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from svcmesh.lib.golang.hcl import Scanner, Token, TokenType, parse_hcl

_COMMENT: Final = re.compile(r"#[^\n]*|//[^\n]*|/\*.*?(?:\*/|\Z)", re.DOTALL)
_INDENT: Final = "  "
_LITERAL_NEWLINE: Final = "\0"
"""A placeholder for newlines inside values, where indentation would change the value."""


def format_hcl(text: str, names: Mapping[str, str]) -> str:
    """Reformat an HCL document, renaming top-level keys according to `names`.

    Raises:
        HclError: `text` is not valid HCL.
    """
    parse_hcl(text)
    items = _Reader(text, names).items(TokenType.EOF)
    return "\n\n".join(item.text() for item in items).replace(_LITERAL_NEWLINE, "\n")


class _Item(Struct):
    """An HCL assignment or block with its comments, or only the comments that end a block."""

    line: int
    comments: str = ""
    """The comment lines that precede the item."""
    keys: str = ""
    value: str = ""
    """The formatted value, including the equals sign if there is one."""
    remark: str = ""
    """The trailing comment on the same line."""

    def text(self, width: int = 0) -> str:
        """Format the item, padding its keys to `width` characters."""
        return f"{self.comments}{self.keys.ljust(width)} {self.value}{self.remark}".strip()

    def is_line_after(self, other: _Item) -> bool:
        """Return whether this item directly follows `other` and both are one-line assignments."""
        is_field = all("\n" not in item.value and item.value[:1] == "=" for item in (self, other))
        return is_field and self.line == other.line + 1


class _Reader:
    """Reads items and comments from HCL text that has already been validated."""

    def __init__(self, text: str, names: Mapping[str, str]) -> None:
        self._text, self._names = text, names
        self._scanner = Scanner(text)
        self._line = 0
        self._comments = list[str]()
        self._remark = ""
        self._token = self._next()

    def items(self, end: TokenType) -> list[_Item]:
        """Read items up to and including a token of type `end`."""
        found: list[_Item] = []
        is_top = end is TokenType.EOF
        while self._token.kind is not end:
            item = _Item(self._line, self._pop_comments())
            keys = list[str]()
            while self._token.kind in (TokenType.IDENT, TokenType.STRING):
                token = self._advance()
                name = self._names.get(str(token.value).lower()) if is_top and not keys else None
                keys.append(name or token.text)
            item.keys = " ".join(keys)
            if self._token.kind is TokenType.ASSIGN:
                self._advance()
                item.value = "= "
            item.value += self._value()
            if self._token.kind is TokenType.COMMA:
                self._advance()
            item.remark, self._remark = self._remark, ""
            found.append(item)
        if self._comments:
            found.append(_Item(self._line, self._pop_comments()))
        if not is_top:
            self._advance()
        return found

    def _next(self) -> Token:
        """Scan the next token, saving the comments before it for the item that they belong to."""
        begin = self._scanner.pos
        token = self._scanner.next()
        between = self._text[begin : token.at]
        end = 0
        for comment in _COMMENT.finditer(between):
            lines = between.count("\n", end, comment.start())
            if begin and not lines:
                self._remark += f" {comment[0].rstrip()}"
            else:
                gap = "\n" if self._comments and lines > 1 else ""
                self._comments.append(f"{gap}{comment[0].rstrip()}\n")
            end = comment.end()
        self._line += between.count("\n")
        return token

    def _advance(self) -> Token:
        token = self._token
        self._line += self._text.count("\n", token.at, self._scanner.pos)
        self._token = self._next()
        return token

    def _pop_comments(self) -> str:
        comments, self._comments = self._comments, []
        return "".join(comments)

    def _value(self) -> str:
        begin, end = self._token.at, self._scanner.pos
        kind = self._advance().kind
        if kind is TokenType.LBRACE:
            return _block(self.items(TokenType.RBRACE))
        if kind is not TokenType.LBRACK:
            return self._text[begin:end].replace("\n", _LITERAL_NEWLINE)
        values = []
        while self._token.kind is not TokenType.RBRACK:
            values.append(self._value())
            if self._token.kind is TokenType.COMMA:
                self._advance()
        self._advance()
        return f"[{', '.join(values)}]"


def _block(items: list[_Item]) -> str:
    if not items:
        return "{}"
    groups: list[list[_Item]] = []
    for item in items:
        if groups and item.is_line_after(groups[-1][-1]):
            groups[-1].append(item)
        else:
            groups.append([item])
    parts = []
    for group in groups:
        width = max(len(item.keys) for item in group)
        parts.append("\n".join(item.text(width) for item in group))
    lines = "\n\n".join(parts).split("\n")
    return "\n".join(["{", *(line and _INDENT + line for line in lines), "}"])
