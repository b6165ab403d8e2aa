"""A reload can add recursors while the process cannot start a thread."""

from random import Random

from dnsserver import RecursorConfig
from dnsserver.counters import DnsCounters
from dnsserver.driver.recursion import Recursors
from tests.support.task_limit import at_task_limit


def test_recursors_are_created_without_preloading_dnslib():
    config = RecursorConfig(addresses=(("127.0.0.1", 53),))
    with at_task_limit() as start:
        assert Recursors(config, DnsCounters(), Random(1)).config == config
    assert start.called
