"""CONNECT, CONNACK, keep alive, invalid packets and WebSocket."""

import contextlib
import time

from tests.mqtt import packets
from tests.mqtt.brokers import LOGIN, same
from tests.mqtt.packets import V3, Kind, packet
from tests.stomp.wire import BINARY, TEXT, Closed

from . import assert_closes, case

INVALID_STRINGS = (b"a\xff", b"a\xed\xa0\x80", b"a\xc0\xaf", b"a\0")


@case(v3="3.1.3-1 3.1.3-5 3.1.4-4 3.2.0-1 3.12.4-1", v5="3.1.3-1 3.1.3-5 3.1.4-5 3.2.0-1 3.2.0-2 3.12.4-1")
def packets_may_follow_connect_immediately(t):
    client = t.open()
    will = {"topic": f"{t.name}/will", "payload": b"w"}
    client.write(packets.connect(t.version, f"{t.version}09azAZ".ljust(23, "x"), will=will, login=LOGIN),
                 packets.subscribe(t.version, {t.topic: 0}, 7), packets.publish(t.version, t.topic, b"1"))
    same(client.read().reason, 0)
    same(client.expect(Kind.SUBACK, 7).reasons, [0])
    same(client.payloads(1), [b"1"])
    client.ping()


@case(v3="3.1.0-1 3.1.0-2 4.8.0-1", v5="3.1.0-1 3.1.0-2 3.14.0-1 4.13.1-1")
def exactly_the_first_packet_is_connect(t):
    for first in (packet(Kind.PINGREQ), packets.publish(t.version, t.topic)):
        assert_closes(t.open(), first)
    assert_closes(t.connect(), packets.connect(t.version, t.name, login=LOGIN))


@case(v3="3.1.2-1 3.1.2-2 3.2.2-5", v5="3.1.2-1 3.1.2-2")
def unknown_protocols_are_rejected(t):
    assert_closes(t.open(), packets.connect(t.version, t.name, login=LOGIN, name="MQTX"), 0x84)
    client = t.open(V3)
    client.write(packets.connect(6, t.name, login=LOGIN))
    same([reply.reason for reply in client.until_closed()], [1])


@case(v3="3.1.2-3 3.1.2-9 3.1.2-14 3.1.2-18 3.1.2-19 3.1.2-20 3.1.2-21 3.1.3-3 3.1.4-1 3.2.2-6",
      v5="3.1.2-3 3.1.2-9 3.1.2-12 3.1.2-16 3.1.2-17 3.1.2-18 3.1.2-19 3.1.3-3 3.1.4-1")
def connect_flags_must_match_the_payload(t):
    for toggle, login in ((0x01, LOGIN), (0x04, ()), (0x80, ()), (0x80, LOGIN[:1]), (0x40, LOGIN[:1]), (0x40, LOGIN)):
        assert_closes(t.open(), packets.connect(t.version, t.name, login=login, toggle=toggle))
    assert_closes(t.open(), packets.connect(t.version, t.name, login=LOGIN, will={"topic": "w", "payload": b"", "qos": 3}))
    head = packets.string("MQTT") + bytes([t.version, 2, 0, 0]) + packets.properties(t.version, {})
    assert_closes(t.open(), packet(Kind.CONNECT, head))


@case(v3="3.1.2-11 3.1.2-13 3.1.2-15", v5="3.1.2-11 3.1.2-13")
def will_flags_need_a_will(t):
    for toggle in (0x20, 0x08, 0x10):
        assert_closes(t.open(), packets.connect(t.version, t.name, login=LOGIN, toggle=toggle))


@case(v3="3.1.2-22")
def a_password_needs_a_user_name(t):
    assert_closes(t.open(), packets.connect(t.version, t.name, login=LOGIN[:1], toggle=0xC0))


@case(v3="1.5.3-1 1.5.3-2 3.1.3-4 3.1.3-10 3.1.3-11", v5="1.5.4-1 1.5.4-2 3.1.3-4 3.1.3-11 3.1.3-12")
def strings_in_connect_must_be_valid(t):
    for text in INVALID_STRINGS:
        assert_closes(t.open(), packets.connect(t.version, text, login=LOGIN), 0x81, 0x85)
        assert_closes(t.open(), packets.connect(t.version, t.name, login=(text, "guest")))
        assert_closes(t.open(), packets.connect(t.version, t.name, login=LOGIN, will={"topic": text, "payload": b""}))


@case(v3="3.3.2-1 3.8.3-1 3.10.3-1 4.7.3-2", v5="3.3.2-1 3.8.3-1 3.10.3-1 4.7.3-2")
def topics_must_be_valid_strings(t):
    for text in INVALID_STRINGS:
        assert_closes(t.connect(), packets.publish(t.version, text))
        assert_closes(t.connect(), packets.subscribe(t.version, {text: 0}))
        assert_closes(t.connect(), packets.unsubscribe(t.version, [text]))


@case(v5="1.5.7-1 3.3.2-13 3.3.2-19")
def properties_must_be_valid(t):
    text = INVALID_STRINGS[0]
    for values in ({"user": (text, "v")}, {"user": ("k", text)}, {"response_topic": text}, {"content_type": text},
                   {"content_type": ["a", "b"]}, {"session_expiry": 1}):
        assert_closes(t.connect(), packets.publish(t.version, t.topic, **values))
    for values in ({"receive_maximum": 0}, {"maximum_packet_size": 0}, {"request_problem_information": 2}):
        assert_closes(t.open(), packets.connect(t.version, t.name, login=LOGIN, **values))


@case(v5="1.5.5-1 2.2.2-1")
def the_property_length_is_mandatory_and_minimal(t):
    for length in (b"", b"\x80\0"):
        assert_closes(t.connect(), packet(Kind.PUBLISH, packets.string(t.topic) + length))


@case(v3="3.1.3-6", v5="3.1.3-6 3.1.3-7 3.2.2-16")
def an_empty_client_id_is_replaced_by_a_unique_one(t):
    clients = [t.open(), t.open()]
    connacks = [client.login("", login=LOGIN, session_expiry=600) for client in clients]
    for client in clients:
        client.ping()
    if t.is_v5:
        first, second = (connack.get("assigned_client_id") for connack in connacks)
        assert first and second and first != second, connacks
        clients[0].disconnect()
        same(t.open().login(first, login=LOGIN, clean=False).session_present, True)


@case(v3="3.1.3-7 3.1.3-8 3.1.3-9")
def a_persistent_session_needs_a_client_id(t):
    client = t.open()
    same((client.login("", login=LOGIN, clean=False).reason, client.until_closed()), (2, []))


@case(v3="3.1.4-5 3.2.2-4 3.2.2-5", v5="3.1.4-2 3.1.4-6 3.2.2-6 3.2.2-7 3.2.2-8 4.13.2-1")
def a_rejected_client_has_no_effect(t):
    owner = t.session().subscribe(t.topic)
    client = t.open()
    will = {"topic": t.topic, "payload": b"will"}
    client.write(packets.connect(t.version, f"{t.name}-session", clean=False, will=will, login=("guest", "wrong")),
                 packets.publish(t.version, t.topic, b"rejected"))
    [connack] = client.until_closed()
    assert connack.reason in ((0x86, 0x87) if t.is_v5 else (4, 5)), connack
    t.assert_drained(owner)


@case(v5="4.12.0-1")
def an_unknown_authentication_method_is_rejected(t):
    client = t.open()
    assert t.login(client, authentication_method="unknown").reason in (0x8C, 0x87)
    same(client.until_closed(), [])


@case(v5="3.15.1-1 4.12.0-6 4.12.0-7")
def auth_needs_an_authentication_method(t):
    for flags in (0, 1):
        auth = packet(Kind.AUTH, b"\x19" + packets.properties(t.version, {"authentication_method": "m"}), flags)
        assert_closes(t.connect(), auth)


@case(v3="3.1.2-24", v5="3.1.2-22 3.2.2-22")
def a_silent_client_is_disconnected_after_its_keep_alive(t):
    watcher = t.subscriber()
    last_sent = time.monotonic()
    client = t.connect(keep_alive=2, will={"topic": t.topic, "payload": b"will"})
    same(client.connack.get("server_keep_alive", 2), 2)
    # On a busy machine a ping may be late. The server may then close early, but never within the keep alive.
    with contextlib.suppress(Closed, ConnectionError, AssertionError):
        for _ in range(4):
            time.sleep(0.9)
            now = time.monotonic()
            client.ping()
            last_sent = now
    assert {reply.reason for reply in client.until_closed()} <= {0x8D}
    assert time.monotonic() - last_sent >= 2
    same(watcher.payloads(1), [b"will"])


@case(v3="2.2.2-1 2.2.2-2 3.6.1-1 3.8.1-1 3.10.1-1", v5="2.1.3-1 3.6.1-1 3.8.1-1 3.10.1-1")
def requests_must_have_their_reserved_flags(t):
    for data in (packet(Kind.PUBREL, b"\0\1", 0), packets.subscribe(t.version, {t.topic: 0}, flags=0),
                 packets.unsubscribe(t.version, [t.topic], flags=0)):
        assert_closes(t.connect(), data)


@case(v3="2.2.2-2 3.14.1-1", v5="2.1.3-1 3.14.1-1")
def ping_and_disconnect_must_have_no_flags(t):
    assert_closes(t.connect(), packet(Kind.PINGREQ, flags=1))
    watcher = t.subscriber()
    assert_closes(t.connect(will={"topic": t.topic, "payload": b"will"}), packet(Kind.DISCONNECT, flags=1), 0x81)
    same(watcher.payloads(1), [b"will"])


@case(v3="2.3.1-1 3.3.1-4 4.8.0-1", v5="2.2.1-3 3.3.1-4 3.14.2-1 3.14.4-1 3.14.4-2 4.13.1-1")
def invalid_packets_close_the_connection(t):
    for data in (packets.publish(t.version, t.topic, qos=3), packets.publish(t.version, t.topic, qos=1, id=0),
                 packets.subscribe(t.version, {t.topic: 0}, 0), packets.unsubscribe(t.version, [t.topic], 0),
                 b"\0\0", b"\x30\xff\xff\xff\xff\x01", packet(Kind.PUBLISH, b"\0\x09a"), packet(Kind.CONNACK, b"\0\0")):
        assert_closes(t.connect(), data)


@case(v3="3.3.1-2", v5="3.3.1-2")
def dup_is_invalid_at_qos_0(t):
    assert_closes(t.connect(), packets.publish(t.version, t.topic, dup=True))


@case(v5="3.2.2-15")
def a_packet_above_the_announced_size_closes_the_connection(t):
    client = t.connect()
    assert_closes(client, b"\x30" + packets.varint(client.connack.get("maximum_packet_size")), 0x95)


@case(v5="3.1.2-28 3.1.2-29 3.2.2-19 3.2.2-20 3.4.2-2 3.4.2-3 3.5.2-2 3.5.2-3 3.6.2-2 3.6.2-3 3.7.2-2 3.7.2-3 3.9.2-1 3.9.2-2 "
         "3.11.2-1 3.11.2-2 3.14.2-2 3.14.2-3 3.14.2-4")
def replies_omit_diagnostics_that_are_unwanted_or_too_large(t):
    """The client checks each reply against its CONNECT."""
    size = t.connect().connack.size
    for options in ({"request_problem_information": 0}, {"maximum_packet_size": size}):
        client = t.connect(**options).subscribe(t.name, 2)
        for qos in (1, 2):
            client.publish(t.topic, qos=qos)
        client.release(99)
        client.unsubscribe("unknown")
        assert_closes(client, packets.publish(t.version, t.topic, qos=3))
    client = t.open()
    assert t.login(client, login=("guest", "wrong"), maximum_packet_size=5).reason >= 0x80


@case(v3="6.0.0-2 6.0.0-3 6.0.0-4", v5="6.0.0-2 6.0.0-3 6.0.0-4")
def websocket_frames_need_not_align_with_packets(t):
    client = t.websocket("other, mqtt")
    same(client.stream.response.get("sec-websocket-protocol"), "mqtt")
    data = packets.connect(t.version, t.name, login=LOGIN) + packets.subscribe(t.version, {t.topic: 1}, 7)
    for start in range(0, len(data), 11):
        client.write(data[start:start + 11])
    same((client.read().reason, client.expect(Kind.SUBACK, 7).reasons), (0, [1]))
    client.write(*(packets.publish(t.version, t.topic, payload) for payload in (b"1", b"2")))
    same(client.payloads(2), [b"1", b"2"])
    same({opcode for opcode, _ in client.stream.messages}, {BINARY})


@case(v3="6.0.0-1", v5="6.0.0-1")
def a_websocket_text_frame_closes_the_connection(t):
    client = t.connect(over=t.websocket())
    client.stream.write(packets.publish(t.version, t.topic, qos=1), TEXT)
    with contextlib.suppress(Closed):
        same(client.read().kind, Kind.DISCONNECT)
        same(client.until_closed(), [])
