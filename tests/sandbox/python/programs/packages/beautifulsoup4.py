from bs4 import BeautifulSoup

from programs.observe import Given, Values

PAGE = "<meta charset=latin-1><ul><li class=a>Café &amp; tea<li><a href='/b'>Two</a></ul>"


def job(given: Given) -> Values:
    soup = BeautifulSoup(PAGE.encode("latin-1"), "html.parser")
    yield soup.get_text("|"), [it["href"] for it in soup.select("ul a[href^='/']")]
    soup.a.string = given.texts(1)[0]
    yield soup.prettify()
