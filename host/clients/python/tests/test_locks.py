"""Locks in workflows, locks that are lost, and waiters that give up."""

import asyncio
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack

from deploying import Case, cluster
from waiting import WAIT, until

import quorate
from quorate import ConflictError, StepFailed
from quorate.testing import LocalCluster


def setUpModule():
    unittest.enterModuleContext(cluster)


class InWorkflows(Case):
    def setUp(self):
        super().setUp()
        self.balance = 100

    def withdraw(self):
        self.balance -= 80

    def withdraw_under_lock(self):
        with self.client.lock("account"):
            if self.balance >= 80:
                self.withdraw()

    def assert_refused(self, handler):
        self.flow(handler)
        ids = [self.begin(), self.begin()]
        for id in ids:
            self.assertRegex(self.paused(id).error, "under the lock `account`.*inside one step")
        self.assertEqual(self.balance, 100)
        return ids

    def test_two_runs_under_one_lock_pause_and_a_deploy_repairs_them(self):
        def flow(job):
            with self.client.lock("account"):
                balance = job.step("read", lambda: self.balance)
                job.sleep("think", 0.5)
                if balance >= 80:
                    job.step("withdraw", self.withdraw)

        ids = self.assert_refused(flow)
        self.flow(lambda job: job.step("withdraw", self.withdraw_under_lock))
        self.assertEqual([self.ended(id).state for id in ids], ["completed"] * 2)
        self.assertEqual(self.balance, 20)

    def test_wait_under_an_async_lock_is_refused(self):
        async def flow(job):
            client = cluster.async_client(namespace=self.namespace)
            async with client, client.lock("account"):
                await asyncio.gather(job.sleep("think", 0))

        self.assert_refused(flow)

    def test_lock_that_another_task_has_taken_counts(self):
        async def flow(job):
            async with AsyncExitStack() as stack:
                client = cluster.async_client(namespace=self.namespace)
                await stack.enter_async_context(client)
                await asyncio.create_task(stack.enter_async_context(client.lock("account")))
                await job.step("withdraw", self.withdraw)

        self.assert_refused(flow)

    def test_step_of_a_thread_under_a_lock_is_refused(self):
        def flow(job):
            with self.client.lock("account"), ThreadPoolExecutor() as pool:
                pool.submit(job.step, "withdraw", self.withdraw).result()

        self.assert_refused(flow)

    def test_child_under_a_lock_is_refused(self):
        def flow(job):
            with self.client.lock("account"):
                job.spawn("withdraw", "nobody", detached=True)

        self.assert_refused(flow)

    def test_lock_around_the_worker_or_between_steps_is_allowed(self):
        def flow(job):
            self.withdraw_under_lock()
            return job.step("report", lambda: self.balance)

        with self.client.lock("leader"):
            self.flow(flow)
            self.assertEqual(self.result(self.begin()).json(), 20)


class Losses(Case):
    def lose(self, lock):
        self.client.request("DELETE", f"/v1/leases/{lock.lease.id}", namespace=self.namespace)
        until(lambda: lock.lost)

    def test_block_raises_if_its_lock_was_lost(self):
        with self.assertRaises(ConflictError) as raised, self.client.lock("a", ttl=3) as lock:
            self.lose(lock)
        self.assertIsInstance(raised.exception, quorate.LockLostError)

    def test_frozen_holder_gets_an_error(self):
        async def hold():
            client = cluster.async_client(namespace=self.namespace)
            async with client, client.lock("a", ttl=2):
                # This blocks the loop that keeps the lease, until the other client has the lock.
                with self.client.lock("a"):
                    pass

        with self.assertRaisesRegex(ConflictError, "the lock 'a' was lost"):
            asyncio.run(hold())

    def test_loss_inside_a_step_pauses_until_a_retry(self):
        def withdraw():
            with self.client.lock("a", ttl=3) as lock:
                self.note("withdraw")
                self.lose(lock)

        async def flow(job):
            try:
                await job.step("withdraw", withdraw, retries=3, backoff=0)
            except StepFailed:
                self.note("failed")

        self.flow(flow)
        task = self.paused(self.begin())
        self.assertIn("the step `withdraw` failed: it lost its lock", task.error)
        self.assertEqual((task.run.until_retry, self.ran), (True, ["withdraw"]))


class DeadServers(unittest.IsolatedAsyncioTestCase):
    async def test_cancelled_waiter_returns_promptly(self):
        doomed = self.enterContext(LocalCluster(timeout=WAIT))
        holder = await self.enterAsyncContext(doomed.async_client(timeout=WAIT))
        client = await self.enterAsyncContext(doomed.async_client(timeout=WAIT))
        lease = await holder.request("POST", "/v1/leases", {"segment": "a", "ttl_ms": 600_000})
        await holder.request("POST", "/v1/locks/a", {"lease": lease["lease"], "wait_ms": 0})

        async def wait_for_lock():
            async with client.lock("a", ttl=30):
                pass

        async def has_waiter():
            return bool((await holder.request("GET", "/v1/locks/a"))["waiting"])

        waiter = asyncio.create_task(wait_for_lock())
        while not await has_waiter():
            await asyncio.sleep(0.02)
        await asyncio.to_thread(doomed.__exit__)

        started = time.monotonic()
        with self.assertRaises(TimeoutError):
            await asyncio.wait_for(waiter, 0)
        # Waiting for the revocation of the lease would take its TTL.
        self.assertLess(time.monotonic() - started, 5)
