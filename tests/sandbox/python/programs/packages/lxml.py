from lxml import etree

from programs.observe import Given, Values, attempt


def job(given: Given) -> Values:
    root = etree.fromstring("<shop><item price='3'>Tea</item><item price='9'>Café</item></shop>")
    yield root.xpath("item[@price > 5]/text()"), etree.tostring(root)
    yield attempt(etree.fromstring, "<open>")
