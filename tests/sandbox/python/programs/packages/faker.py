from faker import Faker

from programs.observe import Given, Values


def job(given: Given) -> Values:
    for locale in ("en_US", "ja_JP"):
        fake = Faker(locale)
        fake.seed_instance(given.random.getrandbits(32))
        yield fake.name(), fake.address(), fake.email(), fake.sentence(), fake.uuid4()
