"""The Python client under gunicorn with gevent, on uvloop, and across a SIGTERM."""

import os
import shlex
import socket
import subprocess
import sys
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from pathlib import Path

import test_workflows
from test_workflows import cluster
from waiting import WAIT

CLIENTS = Path(__file__).resolve().parents[2] / "host/clients"
UVLOOP = "import asyncio, uvloop; asyncio.set_event_loop_policy(uvloop.EventLoopPolicy())\n"
MAILER = """
import time, quorate
worker = quorate.Worker()

def send(number):
    print(number, flush=True)
    time.sleep(1.1)

@worker.task
async def mails(job):
    for number in range(30):
        await job.step(f"mail/{number}", send, number)

worker.run()
"""


def setUpModule():
    unittest.enterModuleContext(cluster)


class Hosts(test_workflows.Case):
    def python(self, *arguments, **options):
        env = os.environ | {
            # asyncio resolves a name on a further thread.
            "QUORATE_URL": cluster.url.replace("127.0.0.1", "localhost"),
            "QUORATE_TOKEN": cluster.token,
            "QUORATE_NAMESPACE": self.namespace,
        }
        line = [sys.executable, *arguments]
        process = self.enterContext(subprocess.Popen(line, env=env, text=True, **options))
        self.addCleanup(process.terminate)
        return process

    def check_site(self, *flags):
        """The calls end only together, so none may block the site's other greenlets."""
        texts = "abcdefgh"
        together = threading.Barrier(len(texts), timeout=WAIT)

        def meet(job):
            together.wait()
            return job.text

        def get(text):
            connection = HTTPConnection(*listener.getsockname(), timeout=WAIT)
            self.addCleanup(connection.close)
            connection.request("GET", f"/{text}", headers={"Connection": "close"})
            return connection.getresponse().read().decode()

        self.serve(meet, concurrency=len(texts))
        listener = self.enterContext(socket.create_server(("127.0.0.1", 0)))
        line = ["-m", "gunicorn", "-k", "gevent", "-b", f"fd://{listener.fileno()}", *flags]
        line += ["--no-control-socket", "django_site"]
        site = self.python(*line, pass_fds=[listener.fileno()], stderr=subprocess.PIPE)
        with ThreadPoolExecutor(len(texts)) as pool:
            pages = list(pool.map(get, texts * 2))

        site.terminate()
        _, log = site.communicate(timeout=WAIT)
        self.assertEqual(pages, list(texts.upper() * 2), log)
        self.assertNotRegex(log, "Traceback|SIGKILL|Unclosed")

    def test_django_under_gevent(self):
        self.check_site()

    def test_django_under_gevent_with_preload(self):
        self.check_site("--preload", "--config", "python:patch_early")

    def test_thirty_steps_send_thirty_mails_across_a_sigterm(self):
        id = self.submit("mails", attempts=1)
        old = self.python("-c", UVLOOP + MAILER, stdout=subprocess.PIPE)
        sent = [old.stdout.readline()]
        old.terminate()
        sent += old.stdout.readlines()

        new = self.python("-c", UVLOOP + MAILER, stdout=subprocess.PIPE)
        self.result(id)
        new.terminate()
        sent += new.stdout.readlines()
        self.assertEqual(list(map(int, sent)), list(range(30)))

    def test_replay_checker_on_uvloop(self):
        interpreter = str(CLIENTS / "replay/workers/worker.py")
        # The checker replaces the last argument by a changed copy of the file.
        program = f"{UVLOOP}import runpy, sys; runpy.run_path(sys.argv[1])"
        worker = shlex.join([sys.executable, "-c", program, interpreter])
        checker = self.python("-m", "replay", os.environ["QUORATE_BIN"], "--python", worker)
        self.assertEqual(checker.wait(), 0)
