# SPDX-License-Identifier: Apache-2.0
"""Under a service manager: what the broker tells it, and what a reload (SIGHUP) does."""

import os
import signal
import subprocess
import threading
import time

from harness import DEADLINE, V5, Deadline
from harness.broker import binary
from harness.client import World


def test_the_manager_hears_of_start_reload_and_end(spawn, manager):
    broker = spawn(env={"NOTIFY_SOCKET": manager.path}, conf="mqtt:\n  limits:\n    drain-timeout: 20s\n")
    assert manager.hear() == {"READY": "1", "STATUS": "serving"}
    broker.reload()
    reloading = manager.hear()
    assert reloading["RELOADING"] == "1"
    # the clock that the manager compares it with
    assert 0 <= time.monotonic() - int(reloading["MONOTONIC_USEC"]) / 1e6 < 60
    assert manager.hear() == {"READY": "1", "STATUS": "serving"}
    broker.terminate()
    stopping = manager.hear()
    assert stopping["STOPPING"] == "1"
    assert int(stopping["EXTEND_TIMEOUT_USEC"]) > 20_000_000
    broker.stop()


def test_ready_means_that_clients_can_connect(spawn, manager):
    broker = spawn(env={"NOTIFY_SOCKET": manager.path})
    assert manager.hear()["READY"] == "1"
    world = World(broker, V5)
    world.connect()
    world.close()


def test_the_watchdog_is_fed(spawn, manager):
    broker = spawn(shards=2, env={"NOTIFY_SOCKET": manager.path, "WATCHDOG_USEC": "1000000"})
    # it is fed during the start too, however long that takes
    fed, ready, heard = {"WATCHDOG": "1"}, {"READY": "1", "STATUS": "serving"}, []
    deadline = Deadline("the manager hears READY, and of the watchdog three times")
    while ready not in heard or heard.count(fed) < 3:
        heard.append(manager.hear(deadline.left()))
    assert [each for each in heard if each != fed] == [ready]
    broker.stop()


def test_the_watchdog_of_another_process_is_not_ours(spawn, manager):
    env = {"NOTIFY_SOCKET": manager.path, "WATCHDOG_USEC": "1000", "WATCHDOG_PID": "1"}
    broker = spawn(env=env)
    assert manager.hear() == {"READY": "1", "STATUS": "serving"}
    broker.terminate()
    assert "STOPPING" in manager.hear()
    broker.stop()


def test_a_manager_that_is_gone_is_told_in_the_log_only(spawn):
    broker = spawn(env={"NOTIFY_SOCKET": "/nowhere/notify"})
    broker.await_line("the service manager was not told")
    broker.stop()


def test_a_reload_keeps_clients_and_says_what_it_did(spawn):
    broker = spawn(conf="mqtt:\n  limits:\n    queue-messages: 7\n")
    world = World(broker, V5)
    client = world.connect()
    client.subscribe(world.topic())
    broker.reload()
    broker.await_line("reading files again (SIGHUP)")
    client.publish(world.topic(), b"still here", 1)
    assert client.receive().payload == b"still here"
    assert not any("stay as they were" in line for line in broker.lines)
    # there are none
    assert not any("log files reopened" in line for line in broker.lines)
    world.close()


def test_a_reload_opens_log_files_anew(spawn, tmp_path):
    """As logrotate wants it: what it has renamed is not written to any more."""
    path, renamed = tmp_path / "broker.log", tmp_path / "renamed.log"
    broker = spawn(arguments=[f"--log-file={path}"])
    path.rename(renamed)
    broker.reload()
    broker.await_line("log files reopened (SIGHUP)")
    broker.stop()
    assert "server stopped" in path.read_text()
    assert "server stopped" not in renamed.read_text()


def test_a_terminal_that_nobody_reads_does_not_hold_up_the_log_file(tmp_path):
    path, conf, missing = tmp_path / "broker.log", tmp_path / "broker.yml", "x" * 1000
    conf.write_text("mqtt:\n  listeners: [{kind: tcp, address: '127.0.0.1:0'}]\n")
    terminal, console = os.openpty()
    try:
        command = [binary(), f"--conf={conf}", "--storage-way=memory", "--http=off", f"--log-file={path}"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=console, cwd=tmp_path) as process:
            try:
                await_text(path, "server started")
                # more than the terminal takes
                for reload in range(1, 150):
                    conf.write_text(f"{missing}{reload}: 1\n")
                    process.send_signal(signal.SIGHUP)
                    await_text(path, f"{missing}{reload}")
            finally:
                process.kill()
    finally:
        os.close(terminal)
        os.close(console)


def await_text(path, text):
    deadline = Deadline(f"{path.name} has {text[-40:]}")
    waiting = threading.Event()
    while not path.exists() or text not in path.read_text():
        waiting.wait(min(0.01, deadline.left()))


def test_changed_settings_are_named_and_wait_for_a_restart(spawn):
    broker = spawn(conf="mqtt:\n  limits:\n    connect-rate: 700\n")
    settings = broker.conf.read_text().replace("connect-rate: 700", "connect-rate: 800\n    connections-per-ip: 900")
    broker.conf.write_text(settings)
    broker.reload()
    line = broker.await_line("settings stay as they were")
    assert "mqtt.limits.connect-rate, mqtt.limits.connections-per-ip changed" in line
    assert "restart" in line


def test_settings_that_became_wrong_are_told_at_a_reload(spawn):
    broker = spawn(conf="mqtt:\n  limits:\n    queue-messages: 7\n")
    broker.conf.write_text(broker.conf.read_text().replace("queue-messages", "queue-message"))
    broker.reload()
    line = broker.await_line("settings stay as they were")
    assert "unknown key mqtt.limits.queue-message" in line
    broker.stop()


def test_the_unit_learns_what_a_reload_has_refused(spawn, manager, tmp_path):
    env = {"NOTIFY_SOCKET": manager.path, "RUNTIME_DIRECTORY": str(tmp_path)}
    broker, answer = spawn(conf="mqtt:\n  limits:\n    connect-rate: 700\n", env=env), tmp_path / "reload-errors"
    first = broker.conf.read_text()

    def reload_with(line):
        answer.unlink(missing_ok=True)
        broker.conf.write_text(first.replace("connect-rate: 700", line))
        broker.reload()
        await_text(answer, "")
        return answer.read_text()

    assert "unknown key mqtt.limits.conect-rate" in reload_with("conect-rate: 700")
    # a key that waits for a restart is no error
    assert reload_with("connect-rate: 800") == ""


def test_only_lines_for_the_journal_have_a_priority(tmp_path):
    def first_and_last(is_journal, *flags):
        with (tmp_path / "output").open("w") as output:
            file = os.fstat(output.fileno())
            env = {"JOURNAL_STREAM": f"{file.st_dev}:{file.st_ino + (not is_journal)}"}
            subprocess.run([binary(), *flags], stdout=output, stderr=output, env=env, cwd=tmp_path, timeout=DEADLINE, check=False)
        lines = (tmp_path / "output").read_text().splitlines()
        return lines[0][:3], lines[-1][:3]

    fails_late = ("--auth-way=username", "--auth-ds=file", "--auth-path=missing.yml")
    assert first_and_last(True, *fails_late) == ("<6>", "<3>")
    assert "<" not in "".join(first_and_last(False, *fails_late))
    assert first_and_last(True, "--conf=missing.yml") == ("<3>", "<3>")
