"""A worker in a program that has signal handlers of its own, such as a web server."""

import os
import subprocess
import sys
import threading
import unittest
import uuid
from signal import SIGINT, SIGTERM

from waiting import WAIT

from quorate.testing import LocalCluster

# Each job ends when a line arrives on stdin. The argument says how the program handles signals.
PROGRAM = """
import asyncio, signal, sys
from quorate import Worker

class Reporting(Worker):
    def stop(self):
        print("draining")
        super().stop()

def work(job):
    print("working")
    return sys.stdin.readline()

async def main(style):
    loop = asyncio.get_running_loop()
    signalled = asyncio.Queue()
    for number in (signal.SIGTERM, signal.SIGINT):
        if style == "signal":
            signal.signal(number, lambda it, _: loop.call_soon_threadsafe(signalled.put_nowait, it))
        elif style == "loop":
            loop.add_signal_handler(number, signalled.put_nowait, number)

    workers = [Reporting() for _ in range(int(sys.argv[2]))]
    for index, worker in enumerate(workers):
        worker.task(f"work{index}")(work)
    await asyncio.gather(*(worker.serve() for worker in workers))

    if style in ("signal", "loop"):
        for _ in range(2):
            print(signal.Signals(await signalled.get()).name)
    await asyncio.sleep(0)
    print("ended")

if sys.argv[1] == "default":
    asyncio.new_event_loop().run_until_complete(main("default"))
else:
    asyncio.run(main(sys.argv[1]))
"""


class PreviousHandlers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(LocalCluster(timeout=WAIT))

    def drain(self, style, number, workers=1):
        """Signals the program during a job, and checks that the job still completes."""
        namespace = uuid.uuid4().hex
        settings = {"URL": self.cluster.url, "TOKEN": self.cluster.token, "NAMESPACE": namespace}
        program = subprocess.Popen(
            [sys.executable, "-u", "-c", PROGRAM, style, str(workers)],
            env=os.environ | {f"QUORATE_{name}": value for name, value in settings.items()},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.enterContext(program)
        self.addCleanup(program.kill)

        # Ends a read from a program that hangs.
        watchdog = threading.Timer(WAIT, program.kill)
        watchdog.start()
        self.addCleanup(watchdog.cancel)

        client = self.cluster.client(namespace=namespace)
        task = client.submit("work0", attempts=1)
        self.assertEqual(program.stdout.readline(), "working\n")

        program.send_signal(number)
        for _ in range(workers):
            self.assertEqual(program.stdout.readline(), "draining\n")

        print("done", file=program.stdin, flush=True)
        self.assertEqual(client.result(task, timeout=WAIT).text, "done\n")
        return program

    def assert_ends(self, program):
        self.assertEqual(program.stdout.read(), "ended\n")
        self.assertEqual(program.wait(WAIT), 0)

    def check_handlers_run_and_are_restored(self, style, workers=1):
        program = self.drain(style, SIGTERM, workers)
        self.assertEqual(program.stdout.readline(), "SIGTERM\n")

        program.send_signal(SIGINT)
        self.assertEqual(program.stdout.readline(), "SIGINT\n")
        self.assert_ends(program)

    def test_handler_of_the_signal_module(self):
        self.check_handlers_run_and_are_restored("signal")

    def test_handler_of_the_event_loop(self):
        self.check_handlers_run_and_are_restored("loop")

    def test_two_workers_both_drain(self):
        self.check_handlers_run_and_are_restored("loop", workers=2)

    def test_ctrl_c_does_not_cancel_the_main_task(self):
        self.assert_ends(self.drain("asyncio.run", SIGINT))

    def test_ctrl_c_raises_no_keyboard_interrupt(self):
        self.assert_ends(self.drain("default", SIGINT))
