"""`--tcp`: the rules, the end of connections, and the certificates that OpenSSL's commands make."""

import ssl
import unittest

from cluster import HOME, Probe, cluster
from network import NODE_SPARE, PRIVATE
from with_cluster import until

from servers import Certificate

VERSIONS = [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3]


class Rules(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.probe = Probe("rules", "--fresh", "--tcp=db.test:5432", "--tcp=*.db.test:5432")

    def test_allowed_name_is_reached_at_the_address_that_answers(self):
        self.assertEqual(self.probe.connect("db.test", 5432), PRIVATE)

        cluster().resolver.answer("two.db.test", [NODE_SPARE, PRIVATE])
        self.assertEqual(self.probe.connect("two.db.test", 5432), PRIVATE)

    def test_other_host_or_port_is_denied_without_a_lookup(self):
        listeners = [cluster().database, cluster().secured, cluster().forbidden]
        for listener in listeners:
            listener.reached.clear()

        # The node allows port 5433, but this deployment does not.
        targets = [("db.test", 5433), ("db.test", 5434), (PRIVATE, 5432), ("unasked.test", 5432)]
        for host, port in targets:
            self.assertIn("not allowed", self.probe.connect(host, port))
            self.probe.await_log(f"`--tcp {host}:{port}`")

        self.assertEqual([listener.reached for listener in listeners], [[], [], []])
        self.assertNotIn("unasked.test", cluster().resolver.questions)

    def test_tcp_allows_no_http(self):
        self.assertRegex(self.probe.fetch("http://db.test:5432/"), "denied|not allowed")

    def test_node_must_allow_the_port(self):
        probe = Probe("other-port", "--tcp=db.test:5434", "--no-wait")
        probe.await_refusal("`db.test:5434` is not in `tcp` under [plugins]")


class Lifetime(unittest.TestCase):
    def await_closed(self):
        until("the end of all connections", lambda: not cluster().database.open)

    def test_connection_ends_with_its_instance(self):
        probe = Probe("lifetime", "--tcp=db.test:5432")
        self.await_closed()
        self.assertEqual(probe.connect("db.test", 5432), PRIVATE)
        self.assertEqual(len(cluster().database.open), 1, "the idle instance keeps it")

        probe.deploy("--unset=tcp")
        self.await_closed()
        self.assertIn("not allowed", probe.connect("db.test", 5432))

        probe.deploy("--tcp=db.test:5432")
        self.assertEqual(probe.connect("db.test", 5432), PRIVATE)
        probe.run("agent", "undeploy", "probe")
        self.await_closed()

        probe.deploy("--on=name=main", "--tcp=db.test:5432", "--fresh")
        self.assertEqual(probe.connect("db.test", 5432), PRIVATE)
        self.await_closed()


class Certificates(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.probe = Probe("certificates", "--fresh", "--tcp=db.test:5433")

    def connect(self, certificate, version=ssl.TLSVersion.TLSv1_3, **options):
        cluster().secured.tls = certificate.context(version)
        return self.probe.connect("db.test", 5433, **options)

    def test_self_signed_certificate_is_its_own_root(self):
        own = Certificate(HOME / "own", "db.test")
        for version in VERSIONS:
            self.assertEqual(self.connect(own, version, roots=own.pem), PRIVATE)
        self.assertIn("self-signed certificate", self.connect(own, roots=None))

        other = Certificate(HOME / "other", "other.test")
        self.assertRegex(self.connect(other, roots=other.pem), "(?i)hostname mismatch")

    def test_default_roots_are_those_of_the_node(self):
        names = "subjectAltName=DNS:db.test"
        issued = Certificate(HOME / "issued", "db", cluster().authority, names)
        self.assertEqual(self.connect(issued, roots=None), PRIVATE)

        stranger = Certificate(HOME / "stranger", "Stranger")
        self.assertIn("local issuer", self.connect(issued, roots=stranger.pem))

    def test_version_1_is_named_unless_it_is_trusted_itself_or_not_verified(self):
        old = Certificate(HOME / "old", "db.test", cluster().authority)
        if not old.is_version_1:
            self.skipTest("this OpenSSL makes no certificates of version 1")

        self.assertIn("X.509 version 1", self.connect(old, roots=cluster().authority.pem))
        for version in VERSIONS:
            self.assertEqual(self.connect(old, version, roots=old.pem), PRIVATE)
            self.assertEqual(self.connect(old, version, roots=None, unverified=True), PRIVATE)
