import yaml

from programs.observe import Given, Values, attempt


def job(given: Given) -> Values:
    yield yaml.safe_load("base: &base {day: 2027-01-04, on: yes}\nmore:\n  <<: *base\n  n: 0x10")
    dumped = yaml.safe_dump(given.texts(), allow_unicode=True)
    yield dumped, yaml.safe_load(dumped)
    yield attempt(yaml.safe_load, "a: [")
