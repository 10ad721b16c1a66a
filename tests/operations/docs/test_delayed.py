# SPDX-License-Identifier: Apache-2.0
"""The examples of delayed messages, and of jobs that fail, work as written."""

import sys
from pathlib import Path

import pytest

from harness.manual.examples import Examples
from operations.docs.prerequisites import WITH_SETTINGS, log_in

WORKERS = Examples("workers.md")


@pytest.mark.full
@WORKERS.runs("Delayed publishing")
def test_a_message_comes_later_unless_it_is_cancelled(checkout):
    lamp, cancel = WORKERS["Delayed publishing"]
    checkout.serve()
    checkout.run(lamp)
    log_in(checkout)
    checkout.run(cancel)


@pytest.mark.full
@WORKERS.runs("Retry a job later", "A job that crashes its worker")
def test_a_paho_worker_retries_one_job_and_crashes_at_another(checkout):
    program, start, job = WORKERS["Retry a job later"]
    checkout.write(WORKERS["Declare a group"][0], "corqtt.yml")
    checkout.serve(WITH_SETTINGS)
    checkout.write(program, "worker.py")
    # the tests' interpreter has paho
    (python := checkout.directory / "bin/python3").write_text(f'#!/bin/sh\nexec {Path(sys.executable).absolute()} "$@"\n')
    python.chmod(0o755)
    worker = checkout.start(start)
    checkout.run(job)
    worker.expect()
    worker.interrupt()

    crashes, letters = WORKERS["A job that crashes its worker"]
    checkout.start(crashes).expect()
    log_in(checkout)
    checkout.run(letters, repeat="dead-letters")
