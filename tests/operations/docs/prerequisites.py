# SPDX-License-Identifier: Apache-2.0
"""What the pages on access and on other systems take for granted: an admin's login, certificates and a database."""

import contextlib
import shutil

from harness import Deadline
from harness.certificates import authority
from harness.manual.examples import Examples, forwarded
from harness.servers.databases import Postgres

LOGIN = Examples("dashboard.md")
WITH_SETTINGS = "corqtt --conf=corqtt.yml"


def log_in(checkout):
    """The first login, on a broker that has started for the first time."""
    deadline = Deadline("the broker has created its first user")
    while "created the dashboard user admin" not in checkout.broker.printed():
        deadline.pause()
    checkout.run(LOGIN["First login"][0])


def supply(checkout, files):
    """Copies files of the tests' CA. `files` maps the names that a page uses to those of the CA's files."""
    for name, original in files.items():
        shutil.copy(authority().file(original), checkout.directory / name)


def check(checkout, settings):
    """Returns what `--check` prints for a block of settings, which it must accept."""
    (checkout.directory / "checked.yml").write_text(settings.text)
    return checkout.run("corqtt --conf=checked.yml --check")


def start_postgres(checkout):
    """A server on the usual port, which `psql` reaches as the administrator."""
    with checkout.inside():
        postgres = checkout.enter_context(contextlib.closing(Postgres()))
        checkout.enter_context(forwarded(5432, postgres.port))
    postgres.sql("ALTER USER postgres PASSWORD 'administrator'")
    checkout.run("export PGHOST=127.0.0.1 PGUSER=postgres PGPASSWORD=administrator")
    return postgres
