"""The base of the tests whose runs pause, and whose workers are replaced by other versions."""

import threading

import test_workflows
from test_sessions import transcript
from test_workflows import cluster
from waiting import WAIT, until

# With these options, a run that keeps failing pauses after three attempts instead of thirty.
FEW_ATTEMPTS = {"backoff": 400, "backoff_max": 400}


class Case(test_workflows.Case):
    def setUp(self):
        super().setUp()
        self.deployed = None

    def build(self, *, sessions=None, tasks=None, version=None, on_failure=None, **settings):
        options = {"on_failure": on_failure} if on_failure else {}
        worker = self.new_worker(version=version, concurrency=4, **options)
        self.addCleanup(worker.stop)
        for capability, handler in (sessions or {}).items():
            worker.session(capability, **settings)(handler)
        for capability, handler in (tasks or {}).items():
            worker.task(capability, **settings)(handler)
        return worker

    def deploy(self, **options):
        """Replaces the previous worker."""
        if previous := self.deployed:
            previous.stop()
            until(lambda: not previous._registered.is_set())
        self.deployed = self.build(**options)
        cluster.start(self.deployed)

    def chat(self, handler, version=None, **options):
        self.deploy(sessions={"chat": handler}, version=version, **options)
        return self.client.session("chat", "customer-42")

    def flow(self, handler, version=None, **options):
        self.deploy(tasks={"flow": handler}, version=version, **options)

    def begin(self, capability="flow", input=None):
        """Unlike `submit`, this sets no `attempts`, which would end a run instead of pausing it."""
        return self.client.submit(capability, input, heartbeat_timeout=WAIT)

    def failing(self, id, step):
        def is_failing():
            task = self.client.task(id)
            self.assertFalse(task.finished, task.error)
            return task.run and task.run.failing and task.run.failing.step == step

        until(is_failing)

    def ended_run(self, id):
        self.ended(id)
        return self.client.task(id).run

    def latch(self):
        event = threading.Event()
        self.addCleanup(event.set)
        return event

    def events(self, id):
        self.ended(id)
        return transcript(self.client.events(id))

    def fails_once(self, name):
        self.note(name)
        if self.ran.count(name) == 1:
            raise OSError(f"{name} is down")
        return name
