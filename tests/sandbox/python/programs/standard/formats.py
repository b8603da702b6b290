"""Serialization, markup and addresses."""

import base64
import binascii
import configparser
import csv
import email
import email.message
import email.policy
import io
import ipaddress
import json
import mimetypes
import pickle
import tomllib
import urllib.parse
from html.parser import HTMLParser
from xml.dom import minidom
from xml.etree import ElementTree

from programs.observe import Given, Values, attempt


def json_and_pickle(given: Given) -> Values:
    for text in given.texts():
        value = {text: [given.random.random(), given.random.getrandbits(70), None, True]}
        yield json.dumps(value), json.dumps(value, ensure_ascii=False, indent=1)
        yield json.loads(json.dumps(value)), pickle.dumps(value), pickle.loads(pickle.dumps(value))
    yield attempt(json.loads, "{")
    yield attempt(json.loads, "[" * 1_000_000)


def binary_to_text(given: Given) -> Values:
    for blob in given.blobs():
        yield base64.urlsafe_b64encode(blob), base64.b32encode(blob), base64.b85encode(blob)
        yield binascii.crc32(blob), binascii.b2a_qp(blob), blob.hex(":")
    yield attempt(base64.b64decode, "a")


def tables_and_settings(given: Given) -> Values:
    file = io.StringIO(newline="")
    csv.writer(file).writerows(given.texts(3) for _ in range(10))
    file.seek(0)
    yield file.getvalue(), list(csv.reader(file))

    yield tomllib.loads('when = 2027-01-04T23:30:00Z\n[[server]]\nport = 0x50\nname = "é"')
    settings = configparser.ConfigParser()
    settings.read_string("[main]\nroot = /srv\nlogs = %(root)s/logs")
    yield dict(settings["main"])


def markup(given: Given) -> Values:
    source = '<shop xmlns:p="urn:p"><item p:id="1">Tea &amp; café</item><item/></shop>'
    root = ElementTree.fromstring(source)
    yield [(it.text, it.attrib) for it in root.iterfind("item")], ElementTree.tostring(root)
    yield minidom.parseString(source).toprettyxml()
    yield attempt(ElementTree.fromstring, "<open>")

    tags = []
    parser = HTMLParser()
    parser.handle_starttag = lambda tag, attributes: tags.append((tag, attributes))
    parser.feed("<P class=a>one<br><a href='?a=1&amp;b'>")
    yield tags


def mail(given: Given) -> Values:
    message = email.message.EmailMessage()
    message["Subject"] = "Grüße"
    message.set_content("Schöne Woche")
    message.add_attachment(given.blobs(1)[0], maintype="image", subtype="png", filename="ü.png")
    message.set_boundary("boundary")
    yield message.as_bytes()

    parsed = email.message_from_bytes(message.as_bytes(), policy=email.policy.default)
    yield str(parsed["Subject"]), [it.get_filename() for it in parsed.iter_attachments()]
    yield [mimetypes.guess_type(it) for it in ("a.json", "a.png", "a.tar.gz", "a.pdf")]


def addresses(given: Given) -> Values:
    for text in given.texts():
        yield urllib.parse.quote(text), urllib.parse.parse_qsl(urllib.parse.urlencode({"q": text}))
    yield urllib.parse.urljoin("https://example.org/a/b?c", "../d#e")
    for number in given.integers(0, 2**32 - 1, 10):
        yield ipaddress.ip_address(number).is_private, ipaddress.ip_address(number << 64)
