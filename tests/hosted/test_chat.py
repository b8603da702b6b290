"""A hosted chat that streams with the `openai` package."""

from contextlib import closing

from with_cluster import until

from hosting import TIMEOUT, WORKERS, HostedTest, site
from model import API_KEY, STALL


class Chat(HostedTest):
    def setUp(self):
        super().setUp()
        self.model = site().model
        self.space.quorate("secret", "set", "API_KEY", API_KEY)

    def deploy(self, version):
        source = (WORKERS / "chat.ts").read_text().replace('"first"', f'"{version}"')
        flags = ["--every-node", "--http", self.model.host, "--secret", "API_KEY"]
        self.space.deploy(source, *flags, "--env", f"MODEL_URL=http://{self.model.host}/v1")

    def events_until(self, session, last):
        """Returns what the session has emitted before `last`."""
        emitted = []
        with closing(session.events()) as events:
            for event in events:
                self.assertEqual(event.kind, "data", event)
                if event.json() == last:
                    break
                emitted.append(event.json())
        return emitted

    def kept_runs(self):
        return [kept["runs"] for kept in self.space.deployment().get("kept_versions", [])]

    def test_each_turn_finishes_on_its_own_version_after_a_restart(self):
        turns = {}
        for version in ("first", "second", "third"):
            self.deploy(version)
            session = self.client.session("chat", version)
            turns[version] = session.send({"text": f"größe 🦉 {version}", "mood": "🙂"})
            tokens = self.events_until(session, "approve?")
            self.assertEqual(tokens, ["größe ", "🦉 ", f"{version} "])

        self.deploy("fourth")
        until("three kept versions", lambda: self.kept_runs() == [1, 1, 1])
        site().restart_all()

        for version, turn in turns.items():
            prompt = f"größe 🦉 {version}"
            self.client.signal(turn, "approval", "yes")
            expected = {"version": version, "draft": f"{prompt} ", "closing": f"{prompt} yes "}
            self.assertEqual(self.client.result(turn, timeout=TIMEOUT).json(), expected)
            self.assertEqual(self.model.prompts[prompt], 1)
        until("the end of the kept versions", lambda: not self.kept_runs())

        session = self.client.session("chat", "first")
        turn = session.send({"text": "again"})
        self.client.signal(turn, "approval", "yes")
        self.assertEqual(self.client.result(turn, timeout=TIMEOUT).json()["version"], "fourth")
        self.assertEqual(session.state()["history"], ["größe 🦉 first", "again"])

    def test_stop_closes_the_connection_to_the_model(self):
        self.deploy("first")
        session = self.client.session("chat", "impatient")
        turn = session.send({"text": f"please {STALL}"})
        self.assertEqual(self.events_until(session, f"{STALL} "), ["please "])

        session.stop()
        self.assertEqual(self.client.wait(turn, timeout=TIMEOUT).state, "cancelled")
        self.assertEqual(self.space.task(turn)["run"]["cancel"]["outcome"], "compensated")
        self.assertTrue(self.model.abandoned.wait(TIMEOUT))

    def test_a_long_answer_arrives_whole(self):
        self.deploy("first")
        words = [str(number) for number in range(5000)]
        session = self.client.session("chat", "long")
        session.send({"text": " ".join(words)})

        self.assertEqual(self.events_until(session, "approve?"), [f"{word} " for word in words])

    def test_zod_refuses_a_message(self):
        self.deploy("first")
        turn = self.client.session("chat", "wrong").send({"text": "hello", "mood": "glum"})

        self.assertIn("emoji", self.client.wait(turn, timeout=TIMEOUT).error)
