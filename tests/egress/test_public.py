"""`--http public`. Each forbidden address has a server, so a broken guard shows as an answer."""

import unittest
from urllib.parse import quote

from cluster import Probe, cluster
from network import (
    ALL_PRIVATE,
    NODE,
    NODE_SPARE,
    PEER,
    PEER_API,
    PRIVATE,
    PUBLIC,
    PUBLIC_V6,
    TRANSLATED,
)


def url_of(address):
    return f"http://[{address}]/" if ":" in address else f"http://{address}/"


class HttpTest(unittest.TestCase):
    def setUp(self):
        self.resolver = cluster().resolver
        self.reached = cluster().web.reached
        self.reached.clear()

    def assert_denied(self, url):
        self.assertRegex(self.probe.fetch(url), "failed: .*(denied|not allowed)", url)
        self.assertEqual(set(self.reached) - {PUBLIC}, set(), url)


class Guards:
    """What holds with and without a proxy."""

    def test_public_host_is_reached(self):
        self.assertEqual(self.probe.fetch("http://www.test/"), PUBLIC)
        self.assertEqual(self.probe.fetch("https://www.test/"), PUBLIC)
        self.assertEqual(self.probe.fetch(url_of(PUBLIC)), PUBLIC)
        self.assertEqual(self.probe.fetch(url_of(PUBLIC_V6)), PUBLIC_V6)

    def test_certificate_is_verified_for_the_name(self):
        self.resolver.answer("alias.test", [PUBLIC])
        self.assertRegex(self.probe.fetch("https://alias.test/"), "(?i)failed: .*certificate")

    def test_private_address_is_denied_as_a_literal_and_behind_a_name(self):
        for address in [*ALL_PRIVATE, *TRANSLATED, f"::ffff:{PRIVATE}"]:
            self.resolver.answer("private.test", [address])
            self.assert_denied(url_of(address))
            self.assert_denied("http://private.test/")
        self.probe.await_log("`--http private.test`")

    def test_other_spellings_of_a_private_address_are_denied(self):
        for host in ["168230913", "0xa070001", "012.7.0.1", "10.7.1", "0xa.0x7.0.1"]:
            self.assert_denied(f"http://{host}/")

    def test_redirect_is_checked_again(self):
        self.assertEqual(self.probe.fetch(f"http://www.test/?to={url_of(PUBLIC)}"), PUBLIC)
        for target in [url_of(PRIVATE), "http://wiki.test/", url_of(PEER)]:
            self.assert_denied(f"http://www.test/?to={quote(target)}")

    def test_connection_goes_to_the_answer_that_was_checked(self):
        self.resolver.answer("changing.test", [PUBLIC], [PRIVATE])
        self.assertEqual(self.probe.fetch("http://changing.test/"), PUBLIC)
        self.assert_denied("http://changing.test/")

    def test_only_the_public_part_of_an_answer_is_used(self):
        self.resolver.answer("mixed.test", [PRIVATE, PEER, PUBLIC])
        self.assertEqual(self.probe.fetch("http://mixed.test/"), PUBLIC)
        self.assertEqual(self.reached, [PUBLIC])

    def test_own_addresses_are_denied(self):
        for host in ["localhost", "127.0.0.1", "0.0.0.0", NODE, NODE_SPARE]:
            self.assert_denied(f"https://{host}:7400/v1")

    def test_addresses_of_another_member_are_denied(self):
        self.resolver.answer("disguise.test", [PEER])
        for host in ["peer.test", "disguise.test", PEER, PEER_API, f"[::ffff:{PEER}]"]:
            self.assert_denied(f"http://{host}/")


class Direct(Guards, HttpTest):
    @classmethod
    def setUpClass(cls):
        cls.probe = Probe("direct", "--http=public")

    def test_connection_of_an_agent_that_names_the_host_is_not_shared(self):
        named = Probe("named", "--http=public", "--http=wiki.test")
        for _request in range(2):
            self.assertEqual(named.fetch("http://wiki.test/?keep=1"), PRIVATE)
        self.assertEqual(self.reached, [PRIVATE], "the node has kept the connection")

        self.reached.clear()
        self.assert_denied("http://wiki.test/?keep=1")

    def test_public_allows_no_tcp(self):
        self.assertIn("--tcp www.test:80", self.probe.connect("www.test", 80))
        self.assertEqual(self.reached, [])


class BehindProxy(Guards, HttpTest):
    @classmethod
    def setUpClass(cls):
        cls.probe = Probe("proxied", "--http=public", node="proxied")

    def test_proxy_gets_addresses_and_no_names(self):
        requests = cluster().proxy.requests
        requests.clear()

        self.probe.fetch("http://www.test/")
        self.probe.fetch("https://www.test/")
        self.assert_denied("http://wiki.test/")
        self.assertEqual(requests, [f"CONNECT {PUBLIC}:80", f"CONNECT {PUBLIC}:443"])


class Rules(HttpTest):
    def test_node_must_allow_public(self):
        probe = Probe("refused", "--http=public", "--no-wait", node="peer")
        probe.await_refusal("`public` is not in `http` under [plugins]")

    def test_host_that_the_node_does_not_name_must_be_public(self):
        self.probe = Probe("narrow", "--http=www.test", "--http=db.test")
        self.assertEqual(self.probe.fetch("http://www.test/"), PUBLIC)
        self.assert_denied(url_of(PUBLIC))

        self.assert_denied("http://db.test/")
        self.probe.await_log("add it to `http` under [plugins]")

    def test_host_named_public_is_only_that_host(self):
        self.resolver.answer("public", [PRIVATE])
        self.probe = Probe("namesake", "--http=public/")
        self.assert_denied("http://www.test/")
        self.assertEqual(self.probe.fetch("http://public/"), PRIVATE)
