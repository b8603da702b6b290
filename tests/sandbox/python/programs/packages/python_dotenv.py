import os
import tempfile

import dotenv

from programs.observe import Given, Values


def job(given: Given) -> Values:
    with tempfile.NamedTemporaryFile("w") as file:
        file.write('GREETING=ignored\nexport LETTER="${GREETING}, Ann" # a comment\n')
        file.flush()
        yield dotenv.load_dotenv(file.name), os.environ["GREETING"], os.environ["LETTER"]
    yield dotenv.find_dotenv(".env.missing")
