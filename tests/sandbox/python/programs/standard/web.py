"""The standard library's HTTP clients."""

import http.client
import json
import urllib.error
import urllib.request
import zlib

from programs.observe import Given, Values, attempt


def urlopen(given: Given) -> Values:
    for blob in given.blobs(3):
        request = urllib.request.Request(f"{given.url}/web/echo?a=%C3%A9", blob, {"X-Note": "hi"})
        with urllib.request.urlopen(request) as response:
            yield response.status, response.headers.get_content_type(), json.load(response)

    for path in (
        "redirect/302",
        "latin1",
        "lines",
        "wants-agent",
        "status/204",
        "cookies",
        "large",
    ):
        with urllib.request.urlopen(f"{given.url}/web/{path}") as response:
            cookies = response.headers.get_all("set-cookie")
            yield path, response.status, zlib.crc32(response.read()), cookies

    try:
        urllib.request.urlopen(f"{given.url}/web/status/404")
    except urllib.error.HTTPError as error:
        yield error.code, error.reason, error.read()
    yield attempt(urllib.request.urlopen, f"{given.url}/web/silent", timeout=0.2)


def http_client(given: Given) -> Values:
    connection = http.client.HTTPConnection(given.url.removeprefix("http://"))
    for method in ("PUT", "DELETE"):
        connection.request(method, "/web/echo", b"body", {"Content-Type": "text/plain"})
        response = connection.getresponse()
        yield response.status, response.getheader("content-type"), response.read()
    connection.close()
