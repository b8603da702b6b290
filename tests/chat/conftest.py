"""The fixtures that several files share."""

import os
import shutil
import uuid

import pytest
from playwright.sync_api import expect, sync_playwright
from python.tests.waiting import WAIT
from turns import Turns

from quorate.testing import LocalCluster


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster() as cluster:
        yield cluster


@pytest.fixture
def turns(cluster):
    turns = Turns(cluster)
    yield turns
    turns.close()


@pytest.fixture(scope="module")
def browser():
    path = shutil.which(os.environ.get("CHROMIUM", "chromium"))
    assert path, "install Chromium, or set CHROMIUM to its path"
    expect.set_options(timeout=WAIT * 1000)
    with sync_playwright() as playwright:
        args = ["--disable-gpu", "--disable-quic", "--disable-background-networking"]
        yield playwright.chromium.launch(executable_path=path, args=args)


@pytest.fixture
def page(app, browser):
    """The example's page, from the test file's `app`."""
    errors = []
    # The nodes' certificates come from the CA of the test's own cluster.
    options = {"viewport": {"width": 800, "height": 600}, "ignore_https_errors": True}
    with browser.new_context(**options) as context:
        context.set_default_timeout(WAIT * 1000)
        context.on("weberror", lambda error: errors.append(error.error))
        context.on("dialog", lambda dialog: (errors.append(dialog.message), dialog.dismiss()))
        page = context.new_page()
        page.goto(f"{app.url}#{uuid.uuid4()}")
        yield page
    assert not errors
