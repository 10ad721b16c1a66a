# SPDX-License-Identifier: Apache-2.0
"""The scripts behind the topic tree, called in the browser with more cases than a page could show."""

import pytest

from operations.dashboard.steps import visit

FLOOD = """({ TopicTree, TOPICS_MAX }) => {
  const value = (retain) => ({ payload_base64: 'MQ==', payload_bytes: 1, time: 0, qos: 0, retain, publisher: null });
  const tree = new TopicTree();
  tree.pinned = 'pinned';
  tree.beginListing();
  for (const topic of ['pinned', 'silent/a/b']) tree.addLive(topic, value(true));
  for (let number = 0; number < 1.2 * TOPICS_MAX; number++) {
    tree.addLive(`reply/${number}`, value(false));
    tree.addLive('busy', value(false));
  }
  return {
    isBounded: tree.root.topics <= TOPICS_MAX && tree.find('busy').values().length < 3000,
    isPartial: tree.isPartial,
    takesOutdatedRow: tree.addListed('silent/a/b', value(true)),
    names: tree.root.sortedChildren().map((node) => node.name),
    uncounted: tree.root.topics - tree.find('reply').sortedChildren().length - 2,
  };
}"""


@pytest.fixture
def call(page, broker):
    """Calls a function, given as JavaScript, with a module of the dashboard and an argument."""
    visit(page, broker, "login")
    return lambda module, function, argument=None: page.evaluate(
        f"async (argument) => ({function})(await import('/dashboard/assets/{module}'), argument)", argument
    )


def test_every_number_of_a_payload_is_found_with_its_digits(call):
    cases = {
        "-21.5": {"value": "-21.5"},
        "21.5 °C, 40 % at node7": {"value": "21.5", "value 2": "40"},
        '{"a":{"b":[1,[],{"c":2e3},[{},4]]},"7":"5.0"}': {"a.b[0]": "1", "a.b[2].c": "2e3", "a.b[3][1]": "4", "7": "5.0"},
        '{"a.b":1,"":2,"__proto__":18446744073709551615}': {'["a.b"]': "1", '[""]': "2", "__proto__": "18446744073709551615"},
        '{"text":"1, \\"x\\": 2","on":true,"none":null}': {},
    }
    found = call("lib/numbers.js", "({ numbersIn }, texts) => texts.map((text) => [...numbersIn(text)])", list(cases))
    assert list(map(dict, found)) == list(cases.values())


def test_only_the_lines_that_differ_are_marked(call):
    function = """({ diffLines }, pairs) => pairs.map((pair) => diffLines(...pair.map((text) => [...text].join('\\n')))
      .map(({ kind, lines }) => ({ same: '', removed: '-', added: '+' })[kind] + lines.join('')).join(' '))"""
    middle = "m" * 600
    cases = {("abc", "abc"): "abc", ("abcde", "xbdey"): "-a +x b -c de +y", ("aa", "aaa"): "aa +a", ("ab", "a"): "a -b"}
    cases[f"a{middle}b", f"x{middle}y"] = f"-a +x {middle} -b +y"
    assert call("lib/diff.js", function, list(map(list, cases))) == list(cases.values())


@pytest.mark.full
def test_ever_new_topics_push_out_the_longest_silent_ones(call):
    wanted = {"isBounded": True, "isPartial": True, "takesOutdatedRow": False, "names": ["busy", "pinned", "reply"], "uncounted": 0}
    assert call("tree/model.js", FLOOD) == wanted
