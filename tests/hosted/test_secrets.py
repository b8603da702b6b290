"""Plants a secret in workers of both languages, and searches what the weakest tokens can read."""

import json
import ssl
import time
from contextlib import closing, suppress
from http.client import HTTPSConnection

from with_cluster import until

from hosting import TIMEOUT, WORKERS, HostedTest, site

# JSON spells the start in several ways, so the search is for the end.
MARKER = "correct-horse"
SECRET = f'é"{MARKER}'
# Seconds for which a stream that may never end is read.
STREAM_SECONDS = 0.5


def read(path, token, method="GET"):
    cluster = site().cluster
    tls = ssl.create_default_context(cafile=cluster.settings["QUORATE_CA_CERT"])
    address = cluster.urls[0].removeprefix("https://")
    with closing(HTTPSConnection(address, context=tls, timeout=TIMEOUT)) as connection:
        connection.request(method, path, headers={"authorization": f"Bearer {token}"})
        socket = connection.sock
        response = connection.getresponse()
        if response.headers["content-type"] != "text/event-stream" or "follow=false" in path:
            return response.read().decode(errors="replace")

        body = b""
        deadline = time.monotonic() + STREAM_SECONDS
        socket.settimeout(STREAM_SECONDS)
        with suppress(TimeoutError):
            while time.monotonic() < deadline and (part := response.read1()):
                body += part
        return body.decode(errors="replace")


class Secrets(HostedTest):
    def test_no_route_shows_the_secret_of_a_python_worker(self):
        self.check("py")

    def test_no_route_shows_the_secret_of_a_typescript_worker(self):
        self.check("ts")

    def token(self, role, *flags):
        name = f"{role}-{self.space.name}"
        scope = ["--namespace", self.space.name]
        created = self.space.quorate("token", "create", name, *flags, *scope, "--output", "json")
        return json.loads(created.stdout)["token"]

    def readable_paths(self, tasks):
        """Every route with the method GET, for each of the tasks and agents."""
        listed = self.client.request("GET", "/v1/agents", namespace=self.space.name)
        agents = [agent["id"] for agent in listed["agents"]]

        paths = set()
        for path, methods in self.client.request("GET", "/v1/openapi.json")["paths"].items():
            if not (get := methods.get("get")):
                continue
            names = [parameter.get("name") for parameter in get.get("parameters", [])]
            query = {"namespace": self.space.name, "follow": "false"}
            query = "&".join(f"{name}={value}" for name, value in query.items() if name in names)

            named = path.replace("{capability}", "chat").replace("{name}", "worker")
            for id in agents if path.startswith("/v1/agents") else tasks:
                paths.add(f"{named.replace('{id}', str(id))}?{query}")
        return paths

    def check(self, extension):
        self.space.quorate("secret", "set", "API_KEY", SECRET)
        self.space.quorate("secret", "set", "PORT", "5432")
        source = (WORKERS / f"leaking.{extension}").read_text()
        flags = ["--secret", "API_KEY", "--secret", "PORT"]
        self.space.deploy(source, *flags, name=f"worker.{extension}")

        session = self.client.session("chat", "worker")
        turn = session.send("hello")
        stuck = self.client.submit("stuck", "")
        failed = self.client.submit("fail", "", attempts=1)
        self.assertIn("refused [redacted]", self.client.wait(failed, timeout=TIMEOUT).error)
        until("the failure", lambda: "failing" in self.space.task(stuck).get("run", {}))
        until("the suspension", lambda: self.client.task(turn).waiting)
        self.client.signal(turn, "go")
        first_run, replay = self.client.result(turn, timeout=TIMEOUT).json()

        viewer = self.token("viewer", "--role", "viewer")
        caller = self.token("caller", "--call-only", "fail")
        tokens = [viewer, caller, session.ticket().token]
        callers = [caller, self.token("worker", "--role", "worker")]
        route = f"/v1/call/fail?namespace={self.space.name}"
        call = "".join(read(route, token, "POST") for token in callers)
        answers = {"the call": call} | {
            path: "".join(read(path, token) for token in tokens)
            for path in self.readable_paths([turn, stuck, failed])
        }
        self.assertEqual([path for path, answer in answers.items() if MARKER in answer], [])

        self.assertIn("refused [redacted]", call)
        self.assertIn("refused [redacted]", read(f"/v1/tasks/{stuck}/why", viewer))
        self.assertIn("logged [redacted]", "".join(answers.values()))
        self.assertEqual(first_run, ["refused [redacted]", "refused [redacted]", "[redacted]"])
        self.assertEqual(replay, first_run)

        events = [event.json() for event in self.client.events(turn) if event.kind == "data"]
        self.assertEqual(events, [{"order": 154321}, {"key": "[redacted]"}, "in a step [redacted]"])
