import unittest

from passages import passages


class Passages(unittest.TestCase):
    def test_text_is_split_into_passages(self):
        page = "<title>Owls</title><p>Owls <b>hunt</b>\n at night.<li>They hear &amp; see</ul>"
        self.assertEqual(passages(page), ["Owls", "Owls hunt at night.", "They hear & see"])

    def test_invisible_content_is_skipped(self):
        self.assertEqual(passages("<script>var owl = '<p>'</script><style>p {}</style>"), [])


if __name__ == "__main__":
    unittest.main()
