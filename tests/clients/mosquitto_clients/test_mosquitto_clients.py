# SPDX-License-Identifier: Apache-2.0
"""mosquitto_pub and mosquitto_sub, the two clients that everybody has at hand."""

import contextlib
import hashlib
import os
import select
import shutil
import signal
import subprocess

import pytest

from harness import DEADLINE, Deadline, unique
from harness.wire import publish

VERSION_FLAGS = {3: "mqttv31", 4: "mqttv311", 5: "mqttv5"}

pytestmark = pytest.mark.skipif(shutil.which("mosquitto_pub") is None, reason="mosquitto-clients is not installed")


@contextlib.contextmanager
def programs(broker, version):
    """Runs the two programs in one version; what still runs at the end is killed."""
    running = []

    class Clients:
        at = ["-h", broker.host, "-p", str(broker.port), "-V", VERSION_FLAGS[version]]

        def pub(self, *arguments, data=None, status=0):
            done = subprocess.run(
                ["mosquitto_pub", *self.at, *arguments], input=data, capture_output=True, timeout=DEADLINE * 2
            )
            assert done.returncode == status, done.stderr.decode()
            return done

        def sub(self, *arguments, subscribed=True):
            """Starts mosquitto_sub; returns when it is subscribed, if asked to wait for that."""
            # line-buffered, or it would say so only at its end
            process = subprocess.Popen(
                ["stdbuf", "-oL", "mosquitto_sub", "-d", *self.at, *arguments],
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                bufsize=0,
            )
            running.append(process)
            if not subscribed:
                return process
            for line in lines(process, "mosquitto_sub is subscribed"):
                if line.startswith(b"Subscribed"):
                    return process

        def sub_until_end(self, topic, *arguments):
            """All lines of mosquitto_sub before those of a message that is sent once it is subscribed."""
            process = self.sub("-t", topic, *arguments, subscribed=False)
            got = []
            for line in lines(process, "a message behind all others"):
                if line.endswith(b"end"):
                    return got
                got.append(line)
                if line.startswith(b"Subscribed"):
                    self.pub("-t", topic, "-q", "1", "-m", "end")

        def session(self, expiry=600):
            """The arguments for a session that stays when its client leaves."""
            return ["-i", unique("m"), "-c", *(["-x", str(expiry)] if version == 5 else [])]

    try:
        yield Clients()
    finally:
        for process in running:
            if process.poll() is None:
                process.kill()
            process.wait()
            process.stdout.close()


@pytest.fixture
def clients(broker, version):
    with programs(broker, version) as made:
        yield made


@pytest.fixture
def clients5(broker):
    with programs(broker, 5) as made:
        yield made


@pytest.fixture
def roomy_clients(roomy, version):
    with programs(roomy, version) as made:
        yield made


CHATTER = (b"Client ", b"Subscribed", b"Received", b"Sending")


def lines(process, awaited):
    """What mosquitto_sub prints, line by line, for one who stops at what is awaited."""
    deadline = Deadline(awaited)
    while True:
        if select.select([process.stdout], [], [], deadline.left())[0]:
            line = process.stdout.readline()
            assert line, f"mosquitto_sub ended before: {awaited}"
            yield line.rstrip(b"\n")


def messages_until(process, last):
    """What mosquitto_sub printed before a line that it still has to print, without its -d lines."""
    got = []
    for line in lines(process, f"mosquitto_sub prints {last}"):
        if line == last:
            return got
        if not line.startswith(CHATTER):
            got.append(line)


def messages(process):
    """What mosquitto_sub printed until it ended, without its -d lines."""
    output, _ = process.communicate(timeout=DEADLINE * 2)
    assert process.returncode == 0, output
    return [line for line in output.splitlines() if not line.startswith(CHATTER)]


@pytest.mark.parametrize("granted", ["0", "1", "2"])
@pytest.mark.parametrize("published", ["0", "1", "2"])
def test_a_message_gets_through_at_the_lower_qos(clients, published, granted):
    topic = unique("t/")
    process = clients.sub("-t", topic, "-q", granted, "-C", "1", "-F", "%t %q %r %p")
    clients.pub("-t", topic, "-q", published, "-m", "hello world")
    assert messages(process) == [f"{topic} {min(published, granted)} 0 hello world".encode()]


@pytest.mark.parametrize("qos", ["0", "1", "2"])
def test_lines_of_standard_input_arrive_in_order(clients, qos):
    topic = unique("t/")
    count = 2000
    process = clients.sub("-t", topic, "-q", qos, "-C", str(count))
    clients.pub("-t", topic, "-q", qos, "-l", data=b"".join(b"%d\n" % number for number in range(count)))
    assert messages(process) == [b"%d" % number for number in range(count)]


def test_retained_message(clients):
    topic = unique("t/")
    clients.pub("-t", topic, "-q", "1", "-r", "-m", "kept")
    # a retained message may come before SUBACK, too
    assert messages(clients.sub("-t", topic, "-C", "1", "-F", "%r %p", subscribed=False)) == [b"1 kept"]
    clients.pub("-t", topic, "-q", "1", "-r", "-n")
    process = clients.sub("-t", topic, "-C", "1", "-F", "%r %p")
    clients.pub("-t", topic, "-q", "1", "-m", "live")
    assert messages(process) == [b"0 live"]


def test_file_of_half_a_megabyte(clients, tmp_path):
    topic = unique("t/")
    payload = bytes(range(1, 10)) * 60_000
    (tmp_path / "payload").write_bytes(payload)
    process = clients.sub("-t", topic, "-q", "1", "-C", "1", "-F", "%x")
    clients.pub("-t", topic, "-q", "1", "-f", str(tmp_path / "payload"))
    assert bytes.fromhex(messages(process)[-1].decode()) == payload


@pytest.mark.parametrize("mebibytes", [1, 10])
@pytest.mark.parametrize("qos", ["0", "1", "2"])
def test_large_files_both_ways(roomy_clients, tmp_path, qos, mebibytes):
    """Whole files in, whole files out; without line ends, so that what comes out is one line."""
    topic = unique("t/")
    payload = os.urandom(mebibytes << 20).translate(bytes.maketrans(b"\r\n", b"--"))
    (tmp_path / "payload").write_bytes(payload)
    process = roomy_clients.sub("-t", topic, "-q", qos, "-C", "1", "-F", "%p")
    roomy_clients.pub("-t", topic, "-q", qos, "-f", str(tmp_path / "payload"))
    (got,) = messages(process)
    assert len(got) == len(payload)
    assert hashlib.sha256(got).digest() == hashlib.sha256(payload).digest()


def test_session_waits(clients):
    topic = unique("t/")
    settings = ["-t", topic, "-q", "1", *clients.session()]
    # -E: subscribe, and leave at once
    clients.sub(*settings, "-E").wait(DEADLINE)
    for number in range(5):
        clients.pub("-t", topic, "-q", "1", "-m", str(number))
    # the queue may come before SUBACK
    process = clients.sub(*settings, "-C", "5", subscribed=False)
    assert messages(process) == [b"0", b"1", b"2", b"3", b"4"]


def test_taken_over_client_hears_of_it(clients, version):
    """5.0 says why and mosquitto_sub ends; in the older versions it comes back and subscribes again."""
    topic, client_id = unique("t/"), unique("m")
    process = clients.sub("-t", topic, "-i", client_id)
    clients.pub("-t", topic, "-i", client_id, "-q", "1", "-m", "mine now")
    awaited = b"Received DISCONNECT (142)" if version == 5 else b"Subscribed (mid: 2): 0"
    assert awaited in lines(process, awaited.decode())


@pytest.mark.parametrize("qos", ["1", "2"])
def test_take_over_brings_what_the_old_client_left_unacknowledged(clients, qos):
    topic = unique("t/")
    settings = ["-t", topic, "-q", qos, *clients.session()]
    old = clients.sub(*settings)
    # neither acknowledges nor takes its id back
    old.send_signal(signal.SIGSTOP)
    os.waitid(os.P_PID, old.pid, os.WSTOPPED)
    numbers = [b"%d" % number for number in range(5)]
    clients.pub("-t", topic, "-q", qos, "-l", data=b"\n".join(numbers) + b"\n")
    assert messages(clients.sub(*settings, "-C", "5", subscribed=False)) == numbers


def test_ten_thousand_topics(clients, wire, version):
    """One SUBSCRIBE for all of them. mosquitto_pub, which takes one topic, would have to run as many times."""
    prefix = unique("t/")
    topics = [f"{prefix}/{number}" for number in range(10_000)]
    arguments = [argument for topic in topics for argument in ("-t", topic)]
    process = clients.sub(*arguments, "-q", "1", "-C", str(len(topics)), "-F", "%t")
    # several, as the doubles take their time for each message of a client
    for first in range(20):
        publisher = wire(version)
        publisher.connect()
        mine = enumerate(topics[first::20], 1)
        publisher.send(*(publish(version, topic, b"x", qos=1, pid=pid) for pid, topic in mine))
    assert sorted(messages(process)) == sorted(topic.encode() for topic in topics)


def test_will_after_kill(clients):
    topic = unique("t/")
    watcher = clients.sub("-t", topic, "-C", "1")
    dying = clients.sub("-t", unique("x/"), "--will-topic", topic, "--will-payload", "gone", "--will-qos", "1")
    dying.kill()
    assert messages(watcher) == [b"gone"]


def test_retained_will_after_kill(clients):
    topic = unique("t/")
    watcher = clients.sub("-t", topic, "-C", "1", "-F", "%r %p")
    will = ["--will-topic", topic, "--will-payload", "gone", "--will-qos", "1", "--will-retain"]
    clients.sub("-t", unique("x/"), *will).kill()
    assert messages(watcher) == [b"0 gone"]
    assert messages(clients.sub("-t", topic, "-C", "1", "-F", "%r %p", subscribed=False)) == [b"1 gone"]


@pytest.mark.parametrize("version", [5], ids=["5.0"])
def test_shared_group_gets_each_message_once(clients):
    topic, fence = unique("t/"), unique("fence/")
    members = [clients.sub("-t", f"$share/g/{topic}", "-t", fence, "-q", "1") for _ in range(2)]
    numbers = [b"%d" % number for number in range(100)]
    clients.pub("-t", topic, "-q", "1", "-l", data=b"\n".join(numbers) + b"\n")
    # the fence would overtake the messages that wait for room
    shares, deadline = [[] for _ in members], Deadline("the group gets all messages")
    while sum(map(len, shares)) < len(numbers):
        ready = select.select([member.stdout for member in members], [], [], deadline.left())[0]
        for member, share in zip(members, shares, strict=True):
            if member.stdout in ready and not (line := member.stdout.readline()).startswith(CHATTER):
                share.append(line.rstrip(b"\n"))
    clients.pub("-t", fence, "-q", "1", "-m", "end")
    assert [messages_until(member, b"end") for member in members] == [[], []]
    assert all(shares)
    assert sorted(sum(shares, []), key=int) == numbers


@pytest.mark.parametrize("version", [5], ids=["5.0"])
def test_properties_and_request_response(broker, clients):
    topic = unique("t/")
    process = clients.sub("-t", topic, "-C", "1", "-F", "%C|%P|%p")
    clients.pub(
        "-t", topic, "-m", "x", "-D", "publish", "content-type", "text/x", "-D", "publish", "user-property", "k", "v"
    )
    assert messages(process) == [b"text/x|k:v|x"]
    process = clients.sub("-t", topic, "-C", "1", "-F", "%R|%p")
    asking = subprocess.Popen(
        ["mosquitto_rr", *clients.at, "-t", topic, "-e", topic + "/answer", "-m", "2+2"], stdout=subprocess.PIPE
    )
    assert messages(process) == [f"{topic}/answer|2+2".encode()]
    clients.pub("-t", topic + "/answer", "-m", "4")
    assert asking.communicate(timeout=DEADLINE)[0] == b"4\n"


def test_refusal_below_sys(clients, version):
    """5.0 prints the reason, and the older versions see their ack."""
    done = clients.pub("-t", "$SYS/x", "-q", "1", "-m", "x", "-d")
    assert b"PUBACK" in done.stdout
    if version == 5:
        assert b"RC:135" in done.stdout


def properties(packet, **named):
    """The -D arguments for one packet: content_type="a/b"."""
    pairs = [("-D", packet, name.replace("_", "-"), str(value)) for name, value in named.items()]
    return [argument for pair in pairs for argument in pair]


def most_in_flight(output):
    """How many QoS 2 messages were under way at once, by the -d lines of either program."""
    now = most = 0
    for line in output.splitlines():
        now += (b" PUBLISH (" in line) - (b" PUBCOMP (" in line)
        most = max(most, now)
    return most


def test_subscription_identifiers(clients5):
    """One per message: mosquitto_sub 2.0.11 takes a second one for a protocol error."""
    topic, settings = unique("t/"), clients5.session()
    first = properties("subscribe", subscription_identifier=1)
    clients5.sub("-t", topic + "/a", *settings, *first, "-E").wait(DEADLINE)
    second = properties("subscribe", subscription_identifier=268435455)
    process = clients5.sub("-t", topic + "/b", *settings, *second, "-C", "2", "-F", "%S %p")
    for level in "ab":
        clients5.pub("-t", f"{topic}/{level}", "-q", "1", "-m", level)
    assert messages(process) == [b"1 a", b"268435455 b"]


@pytest.mark.parametrize(("flags", "sent"), [([], 1), (["-R"], 0)], ids=["0", "2"])
def test_retain_handling(clients5, flags, sent):
    """By the -d lines, for -R also hides what the broker should not have sent. No flag asks for 1, or for No Local."""
    topic = unique("t/")
    clients5.pub("-t", topic, "-q", "1", "-r", "-m", "kept")
    got = clients5.sub_until_end(topic, *flags)
    assert sum(b"received PUBLISH (d0, q0, r1" in line for line in got) == sent


@pytest.mark.parametrize(("flags", "flag"), [([], b"0"), (["--retain-as-published"], b"1")])
def test_retain_as_published(clients5, flags, flag):
    topic = unique("t/")
    process = clients5.sub("-t", topic, "-C", "2", "-F", "%r %p", *flags)
    clients5.pub("-t", topic, "-q", "1", "-r", "-m", "retained")
    clients5.pub("-t", topic, "-q", "1", "-m", "plain")
    assert messages(process) == [flag + b" retained", b"0 plain"]


def test_message_expiry(clients5, mqtt5):
    topic = unique("t/")
    settings = ["-q", "1", *clients5.session()]
    clients5.sub("-t", topic, *settings, "-E").wait(DEADLINE)
    for expiry in (1, 100):
        clients5.pub("-t", topic, "-q", "1", "-m", "x", *properties("publish", message_expiry_interval=expiry))
    mqtt5.alarm(2)
    got = clients5.sub_until_end(topic, *settings, "-F", "%E %p")
    (left,) = [int(line.split()[0]) for line in got if line.endswith(b" x")]
    assert 50 < left < 100


@pytest.mark.parametrize(
    ("expiry", "at_disconnect", "waiting"),
    [
        (600, {}, True),
        (1, {}, False),
        (1, {"session_expiry_interval": 600}, True),
        (600, {"session_expiry_interval": 0}, False),
    ],
    ids=["lasts", "expires", "prolonged", "ended"],
)
def test_session_expiry(clients5, mqtt5, expiry, at_disconnect, waiting):
    topic = unique("t/")
    settings = ["-q", "1", *clients5.session(expiry)]
    clients5.sub("-t", topic, *settings, *properties("disconnect", **at_disconnect), "-E").wait(DEADLINE)
    clients5.pub("-t", topic, "-q", "1", "-m", "queued")
    mqtt5.alarm(2)
    assert (b"queued" in clients5.sub_until_end(topic, *settings)) == waiting


def test_will_delay_and_properties(clients5):
    topic = unique("t/")
    watcher = clients5.sub("-t", topic, "-C", "2", "-F", "%p|%C|%D|%F|%P|%R")
    carried = {
        "content_type": "a/b",
        "correlation_data": "12",
        "payload_format_indicator": 1,
        "response_topic": "answer",
    }
    will = ["--will-topic", topic, *properties("will", **carried), "-D", "will", "user-property", "k", "v"]
    for payload, delay in (("late", 3), ("soon", 1)):
        delayed = ["--will-payload", payload, *properties("will", will_delay_interval=delay)]
        clients5.sub("-t", unique("x/"), *clients5.session(), *will, *delayed).kill()
    assert messages(watcher) == [b"soon|a/b|12|1|k:v|answer", b"late|a/b|12|1|k:v|answer"]


def test_topic_alias_of_the_publisher(clients5):
    """mosquitto_pub names the topic in the first message only."""
    topic = unique("t/")
    process = clients5.sub("-t", topic, "-C", "3", "-F", "%t %p")
    done = clients5.pub("-d", "-t", topic, "-l", *properties("publish", topic_alias=5), data=b"0\n1\n2\n")
    assert done.stdout.count(b"'(null)'") == 2
    assert messages(process) == [f"{topic} {number}".encode() for number in range(3)]


@pytest.mark.parametrize(("maximum", "alias"), [(0, b""), (1, b"1")])
def test_topic_alias_of_the_broker(clients5, maximum, alias):
    """One message: mosquitto_sub 2.0.11 accepts an alias, and then wants the topic every time all the same."""
    topic = unique("t/")
    accepts = properties("connect", topic_alias_maximum=maximum)
    process = clients5.sub("-t", topic, "-C", "1", "-F", "%A %t", *accepts)
    clients5.pub("-t", topic, "-m", "x")
    assert messages(process) == [alias + b" " + topic.encode()]


@pytest.mark.parametrize("maximum", [1, 3])
def test_receive_maximum_of_the_subscriber(clients5, maximum):
    topic = unique("t/")
    settings = ["-t", topic, "-q", "2", *clients5.session()]
    clients5.sub(*settings, "-E").wait(DEADLINE)
    clients5.pub("-t", topic, "-q", "2", "-l", data=b"x\n" * 50)
    accepts = properties("connect", receive_maximum=maximum)
    output, _ = clients5.sub(*settings, "-C", "50", *accepts, subscribed=False).communicate(timeout=DEADLINE)
    assert output.splitlines().count(b"x") == 50
    assert most_in_flight(output) <= maximum


def test_maximum_packet_size_of_the_subscriber(clients5):
    topic = unique("t/")
    accepts = properties("connect", maximum_packet_size=100)
    process = clients5.sub("-t", topic, "-q", "1", "-C", "2", "-F", "%l", *accepts)
    for size in (10, 200, 20):
        clients5.pub("-t", topic, "-q", "1", "-m", "x" * size)
    assert messages(process) == [b"10", b"20"]


def test_maxima_of_the_broker(spawn):
    """mosquitto_pub keeps to what CONNACK says, and does not even send what is too large."""
    limits = "{receive-maximum: 2, maximum-packet-size: 1000}"
    with programs(spawn(conf=f"mqtt: {{options: {{capabilities: {limits}}}}}"), 5) as clients:
        process = clients.sub("-t", "t", "-q", "2", "-C", "50")
        assert b"PUBLISH" not in clients.pub("-d", "-t", "t", "-q", "2", "-m", "x" * 1000).stdout
        done = clients.pub("-d", "-t", "t", "-q", "2", "-l", data=b"x\n" * 50)
        assert most_in_flight(done.stdout) <= 2
        assert messages(process) == [b"x"] * 50
