"""Splits an HTML page into passages of visible text."""

from html.parser import HTMLParser

# Tags that end a passage, and tags whose content is skipped.
BLOCKS = {"p", "li", "h1", "h2", "h3", "h4", "td", "div", "br", "blockquote", "title"}
UNSEEN = {"script", "style", "template"}


class Reader(HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.found: list[str] = []
        self.words: list[str] = []
        self.unseen = 0

    def end_passage(self) -> None:
        if self.words:
            self.found.append(" ".join(self.words))
        self.words = []

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self.unseen += tag in UNSEEN
        if tag in BLOCKS:
            self.end_passage()

    def handle_endtag(self, tag: str) -> None:
        self.unseen -= tag in UNSEEN
        if tag in BLOCKS:
            self.end_passage()

    def handle_data(self, data: str) -> None:
        if not self.unseen:
            self.words += data.split()


def passages(page: str) -> list[str]:
    reader = Reader()
    reader.feed(page)
    reader.close()
    reader.end_passage()
    return reader.found
