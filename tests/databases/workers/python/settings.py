"""The variables that the tests give every worker."""

import os
import ssl

HOST = os.environ["DB_HOST"]
USER = os.environ["DB_USER"]
PASSWORD = os.environ["DB_PASSWORD"]
POSTGRES = (HOST, int(os.environ["POSTGRES_PORT"]))
REDIS = (HOST, int(os.environ["REDIS_PORT"]))
REDIS_TLS = (HOST, int(os.environ["REDIS_TLS_PORT"]))
CLOSED = (HOST, int(os.environ["CLOSED_PORT"]))
CA = os.environ["CA_PEM"]


def trusting(pem: str = CA) -> ssl.SSLContext:
    return ssl.create_default_context(cadata=pem)
