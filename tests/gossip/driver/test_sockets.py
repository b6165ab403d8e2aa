"""Address families, binding, and the reports in a socket's error queue."""

import errno
import socket
import struct
import sys
from unittest.mock import Mock

import pytest

from gossip import Address, ConfigError
from gossip.driver.sockets import AddressFamily, listen, next_refusal

IPV4 = AddressFamily("127.0.0.1")
PEER = Address("127.0.0.2", 1)
IP_RECVERR, FROM_LOCAL, FROM_ICMP = 11, 1, 2
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="uses socket options of Linux")


def fake_sockets(monkeypatch, udp_errors=()):
    """Replace new sockets with mocks, and return them. The first UDP binds fail with the errors."""
    created, errors = [], iter(udp_errors)

    def create(_family, kind):
        created.append(sock := Mock(getsockname=lambda: PEER))
        if kind == socket.SOCK_DGRAM and (number := next(errors, None)):
            sock.bind.side_effect = OSError(number, "failed")
        return sock

    monkeypatch.setattr(socket, "socket", create)
    return created


def options(sock):
    return {call.args[:2]: call.args[2] for call in sock.setsockopt.call_args_list}


@pytest.mark.parametrize(("bind", "v6_only"), [("::", 0), ("::1", 1), ("0.0.0.0", None)])
def test_dialing_does_not_depend_on_the_default_of_the_host(monkeypatch, bind, v6_only):
    fake_sockets(monkeypatch)
    sock = AddressFamily(bind).new_stream_socket()
    assert options(sock).get((socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)) == v6_only


@pytest.mark.parametrize(
    ("bind", "reached"),
    [
        ("0.0.0.0", {"127.0.0.2": "127.0.0.2"}),
        ("::1", {"::2": "::2"}),
        ("::", {"127.0.0.2": "::ffff:127.0.0.2", "::2": "::2"}),
    ],
)
def test_only_the_ipv6_wildcard_reaches_both_families(bind, reached):
    family = AddressFamily(bind)
    assert [*filter(family.reaches, ["127.0.0.2", "::2"])] == [*reached]
    for host, mapped in reached.items():
        assert family.to_sockaddr(Address(host, 1)) == (mapped, 1)
        assert family.from_sockaddr((mapped, 1)) == (host, 1)


@pytest.mark.parametrize("port", [-1, 65536])
def test_port_must_be_in_range(port):
    with pytest.raises(ConfigError, match=r"^bind: port"):
        listen(Address("127.0.0.1", port), IPV4)


def test_free_port_is_chosen_again_if_it_is_taken_for_udp(monkeypatch):
    created = fake_sockets(monkeypatch, [errno.EADDRINUSE])
    assert listen(Address("127.0.0.1", 0), IPV4) == (*created[2:], PEER.port)
    assert [sock.close.called for sock in created] == [True, True, False, False]


@pytest.mark.parametrize(
    ("port", "errors"),
    [(65535, [errno.EADDRINUSE]), (0, [errno.EACCES]), (0, [errno.EADDRINUSE] * 50)],
)
def test_failed_bind_leaves_no_socket_open(monkeypatch, port, errors):
    created = fake_sockets(monkeypatch, errors)
    with pytest.raises(OSError, match=r"cannot listen on .* \(udp\)"):
        listen(Address("127.0.0.1", port), IPV4)
    assert [sock.close.called for sock in created] == [True, True] * len(errors)


@linux_only
@pytest.mark.parametrize(("host", "v6_only"), [("127.0.0.1", None), ("::1", 1), ("::", 0)])
def test_sockets_never_block_and_only_the_tcp_port_can_be_reused(monkeypatch, host, v6_only):
    fake_sockets(monkeypatch)
    tcp, udp, _ = listen(Address(host, 1), AddressFamily(host))
    tcp.listen.assert_called_once()
    for sock in (tcp, udp, IPV4.new_stream_socket()):
        sock.setblocking.assert_called_once_with(False)
    for sock in (tcp, udp):
        assert options(sock).get((socket.IPPROTO_IPV6, socket.IPV6_V6ONLY)) == v6_only
        assert ((socket.SOL_SOCKET, socket.SO_REUSEADDR) in options(sock)) == (sock is tcp)
        for buffer in (socket.SO_RCVBUF, socket.SO_SNDBUF):
            assert ((socket.SOL_SOCKET, buffer) in options(sock)) == (sock is udp)


@linux_only
@pytest.mark.parametrize(
    ("option", "report", "source", "expected"),
    [
        (IP_RECVERR, struct.pack("=IB", errno.ECONNREFUSED, FROM_ICMP), PEER, PEER),
        (IP_RECVERR, struct.pack("=IB", errno.ECONNREFUSED, FROM_ICMP), None, None),
        (IP_RECVERR, struct.pack("=IB", errno.ECONNREFUSED, FROM_LOCAL), PEER, None),
        (IP_RECVERR, struct.pack("=IB", errno.EHOSTUNREACH, FROM_ICMP), PEER, None),
        (IP_RECVERR, struct.pack("=I", errno.ECONNREFUSED), PEER, None),
        (socket.IP_TTL, struct.pack("=IB", errno.ECONNREFUSED, FROM_ICMP), PEER, None),
    ],
)
def test_only_an_icmp_port_unreachable_is_a_refusal(option, report, source, expected):
    sock = Mock(recvmsg=lambda *_: (b"", [(socket.SOL_IP, option, report)], 0, source))
    assert next_refusal(sock, IPV4) == expected


def test_only_an_option_that_decides_the_address_family_can_fail_a_connection(monkeypatch):
    def refuse(*arguments):
        raise OSError(errno.ENOPROTOOPT, "Protocol not available")

    monkeypatch.setattr(socket, "socket", lambda *_: Mock(setsockopt=refuse))
    IPV4.new_stream_socket()
    with pytest.raises(OSError, match="Protocol not available"):
        AddressFamily("::1").new_stream_socket()
