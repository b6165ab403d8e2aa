"""The anchors of a page of the manual."""

import re
from pathlib import Path


def anchors(page: Path) -> set[str]:
    """Return the link anchors of a page's headings, and its explicit anchors."""
    text = page.read_text()
    headings = re.findall(r"^#+ (.+)$", text, re.MULTILINE)
    found = {re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-") for heading in headings}
    return found | set(re.findall(r'<a id="([^"]+)">', text))
