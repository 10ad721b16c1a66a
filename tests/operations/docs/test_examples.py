# SPDX-License-Identifier: Apache-2.0
"""Each task page shows an example and has tests for its commands; and examples.py notices an example that is wrong."""

import importlib
import re
from pathlib import Path

import pytest

from harness.broker import ROOT
from harness.manual.examples import DECLARED, Examples, forwarded, matches
from harness.servers.redis import Redis

INDEX = (ROOT / "docs/README.md").read_text()
TASK_PAGES = re.findall(r"^\| \[.*?\]\((.*?)\)", INDEX[INDEX.index("## Start\n") : INDEX.index("## Reference\n")], re.MULTILINE)


@pytest.mark.parametrize("name", TASK_PAGES)
def test_a_task_page_begins_with_an_example_and_its_output(name):
    examples = Examples(name)
    first = [block for block in examples.blocks if block.heading in examples.page.headings()[:2] and block.is_shell]
    assert any(command.shown for block in first for command in block.commands())


@pytest.mark.parametrize("name", TASK_PAGES)
def test_each_shell_block_of_a_task_page_has_a_test_or_a_reason(name):
    for file in Path(__file__).parent.glob("test_*.py"):
        importlib.import_module(f"operations.docs.{file.stem}")
    assert [block.place for block in Examples(name).blocks if block.is_shell and block.place not in DECLARED] == []


@pytest.fixture
def page(tmp_path):
    def write(text):
        (tmp_path / "page.md").write_text(f"# Title\n\n{text}")
        return Examples(tmp_path / "page.md")

    return write


@pytest.mark.parametrize(
    ("shown", "printed", "equal"),
    [
        ("NAME  AGE\nc01   … s", "NAME     AGE\n\nc01      12 s\n", True),
        ("a\n…\nd", "a\nb\nc\nd\n", True),
        ("a\n…\nd", "a\nd\n", True),
        ("a…d", "a\nd\n", False),
        ("a", "a\nb\n", False),
        ("a.c", "abc\n", False),
        ("", "a\n", False),
    ],
)
def test_what_an_output_matches(shown, printed, equal):
    assert matches(shown, printed) == equal


def test_commands_span_lines_and_share_a_shell(page, checkout):
    examples = page("""Save this as `a.yml`:
```yaml
it's: $HOME
```
```console
$ cat > b <<'END'
$ text
END
```
```console
$ name=ann
$ for n in 1 2; do
    echo $n \\
      $name >&2
  done
1 ann
2 ann
$ cat a.yml; (exit 3)
it's: $HOME
$ echo $?
3
$ read -r answer; test -t 0 && echo $answer
y
```""")
    settings, heredoc, commands = examples["Title"]
    assert heredoc.commands()[0].text == "cat > b <<'END'\n$ text\nEND\n"
    assert examples.page.code_by_heading()["Title"][2].endswith("(exit 3)\necho $?\nread -r answer; test -t 0 && echo $answer\n")
    checkout.write(settings, "a.yml")
    checkout.run(commands, fails="exit 3", typed="y\n")
    with pytest.raises(AssertionError, match="does not name b.yml"):
        checkout.write(settings, "b.yml")


@pytest.mark.parametrize(
    "text", ["console\n$ echo a\nb", "console\n$ echo a", "sh\nfalse | cat", "sh\nfor a in false :; do $a; done"]
)
def test_another_output_or_a_failure_is_noticed(page, checkout, text):
    with pytest.raises(AssertionError, match="exit status"):
        checkout.run(*page(f"```{text}\n```")["Title"])


def test_a_command_runs_in_another_terminal_until_ctrl_c(page, checkout):
    follow, count = page("```console\n$ tail -F log 2>&-\nhello\n```\n```console\n$ echo >> n; wc -l < n\n3\n```")["Title"]
    checkout.run("mkdir folder; cd folder; echo hello > log")
    other = checkout.start(follow)
    other.expect()
    assert other.is_busy()
    other.interrupt()
    assert other.run("echo free") == "free\n"
    checkout.run(count, repeat="wc")


def test_a_test_that_leaves_out_a_block_fails(page, checkout):
    examples = page("```sh\ntrue\n```\n```sh\nreboot\n```")
    test = examples.runs("Title")(lambda: checkout.run(*examples["true"]))
    with pytest.raises(AssertionError, match="has not run"):
        test()
    examples.cannot_run("reboot", "it would end the tests")
    test()


def test_a_service_of_the_harness_gets_the_port_of_the_page(checkout):
    with checkout.inside():
        checkout.callback((redis := Redis()).close)
        checkout.enter_context(forwarded(6379, redis.port))
    assert checkout.run("redis-cli ping") == "PONG\n"
