"""Fairness keys, quotas and overlap rules, on one node. Each test has a namespace of its own."""

import os
import unittest

from waiting import WAIT

from quorate import GraphTask, NotFoundError, QuorateError, QuotaUsage, Stored
from quorate.testing import LocalCluster

cluster = LocalCluster(timeout=WAIT)


def setUpModule():
    unittest.enterModuleContext(cluster)


def own_key(job):
    return [job.fairness_key]


def parent(job):
    child = job.spawn("child", "own_key", fairness_key=job.text or None)
    return job.first([child]).json()


class Case(unittest.TestCase):
    def setUp(self):
        self.namespace = f"n{os.urandom(6).hex()}"
        self.client = cluster.client(namespace=self.namespace, timeout=WAIT)


class FairnessKeys(Case):
    def test_every_submission_takes_a_key(self):
        client = self.client
        ids = [
            client.submit("work", fairness_key="a", labels={"team": "x"}),
            *client.submit_many("work", [1, 2], fairness_key="b"),
            client.submit_graph({"one": GraphTask("work", fairness_key="c")})["one"],
            client.submit("work"),
        ]
        self.assertEqual([client.task(id).fairness_key for id in ids], ["a", "b", "b", "c", None])
        self.assertRaisesRegex(QuorateError, "fairness_key", client.submit, "a", fairness_key="")
        self.assertRaisesRegex(QuorateError, "fairness_key", client.submit, "a", fairness_key=7)

    def test_child_inherits_or_names_its_key(self):
        worker = cluster.worker(namespace=self.namespace)
        worker.task(own_key)
        worker.task(parent)
        cluster.start(worker)
        self.addCleanup(worker.stop)
        submit = self.client.submit
        ids = [submit("parent", fairness_key="a"), submit("parent", "b"), submit("parent")]
        keys = [self.client.result(id, timeout=WAIT).json() for id in ids]
        self.assertEqual(keys, [["a"], ["b"], [None]])


class Quotas(Case):
    def test_quota_is_set_replaced_and_removed(self):
        client = self.client
        client.set_quota("tenants", key="tenant/*", running=4, weight=3, ordered=True)
        client.set_quota("api", queue="embed", rate="20/s", burst=5, waiting=9)
        client.submit("work", fairness_key="tenant/acme")
        api, tenants = client.quotas()
        self.assertEqual((api.queue, api.rate, api.burst, api.waiting), ("embed", "20/s", 5, 9))
        self.assertEqual((tenants.key, tenants.running, tenants.weight), ("tenant/*", 4, 3))
        self.assertEqual((api.ordered, tenants.ordered), (False, True))
        self.assertEqual(tenants.usage, QuotaUsage(running=0, waiting=1))
        self.assertEqual(tenants.record["namespace"], self.namespace)

        client.set_quota("api", running=1)
        self.assertEqual((client.quota("api").running, client.quota("api").rate), (1, None))
        client.remove_quota("api")
        client.remove_quota("api")
        self.assertRaises(NotFoundError, client.quota, "api")
        self.assertEqual([quota.name for quota in client.quotas()], ["tenants"])

    def test_caps_are_read_back_with_their_usage(self):
        client = self.client
        caps = Stored(
            keys=100,
            key_bytes=4096,
            leases=30,
            locks=40,
            idempotency_keys=500,
            schedules=6,
            swarms=7,
        )
        client.set_quota("caps", stored=caps)
        self.assertEqual(client.quota("caps").stored, caps)

        client.set_quota("caps", stored=Stored(keys=100, swarms=7))
        client.put("a", "1")
        self.assertEqual(client.quota("caps").usage.stored, Stored(keys=1, swarms=0))

        client.set_quota("caps", running=1)
        quota = client.quota("caps")
        self.assertEqual((quota.stored, quota.usage.stored), (None, None))

    def test_empty_caps_are_no_caps(self):
        self.client.set_quota("a", queue="q", running=1, stored=Stored())
        self.assertIsNone(self.client.quota("a").stored)

    def test_invalid_definition_is_explained(self):
        set_quota = self.client.set_quota
        self.assertRaisesRegex(QuorateError, "sets nothing", set_quota, "a")
        self.assertRaisesRegex(QuorateError, "`running` is 0", set_quota, "a", running=0)
        self.assertRaisesRegex(QuorateError, "20/s", set_quota, "a", rate="20")
        with self.assertRaisesRegex(QuorateError, "`stored.locks` is 0"):
            set_quota("a", stored=Stored(locks=0))
        with self.assertRaisesRegex(QuorateError, "whole namespace"):
            set_quota("a", queue="embed", stored=Stored(keys=1))
        self.assertEqual(self.client.quotas(), [])


class Schedules(Case):
    def test_schedule_has_an_overlap_rule_and_a_key(self):
        add = self.client.add_schedule
        added = add("a", "@daily", "work", overlap="skip", fairness_key="k")
        self.assertEqual(added.overlap, "skip")
        self.assertEqual(added.record["task"]["labels"]["quorate.fairness-key"], "k")
        add("b", "@daily", "work")
        self.assertEqual([one.overlap for one in self.client.schedules()], ["skip", "allow"])
        self.assertRaisesRegex(QuorateError, "skip", add, "c", "@daily", "work", overlap="never")
