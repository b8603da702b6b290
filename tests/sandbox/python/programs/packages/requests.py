import requests

from programs.observe import Given, Values, attempt


def job(given: Given) -> Values:
    web = f"{given.url}/web"
    with requests.Session() as session:
        session.get(f"{web}/cookies")
        yield session.post(f"{web}/echo", json={"text": "é"}, auth=("a", "b")).json()
        yield session.put(f"{web}/echo", data={"text": given.texts(1)[0]}).json()
        yield "content" in session.post(f"{web}/echo", files={"file": b"content"}).json()["body"]

    redirected = requests.get(f"{web}/redirect/302")
    yield redirected.json(), [it.status_code for it in redirected.history]
    yield [requests.get(f"{web}/{it}").text for it in ("gzip", "latin1")]
    yield list(requests.get(f"{web}/lines", stream=True).iter_lines(decode_unicode=True))
    yield attempt(requests.get(f"{web}/status/500").raise_for_status)
    yield attempt(requests.get, f"{web}/silent", timeout=0.2)
