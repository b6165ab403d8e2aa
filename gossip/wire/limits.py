"""Limits on the memory and work that network input can cause (gossip protocol, 13.3 and 14.3).

This package enforces the limits on a single packet or stream. The layers above enforce those on
long-lived state, which are defined here to keep the list in one place.
"""

MIB = 1024 * 1024

# One datagram.
DATAGRAM_BYTES_MAX = 65536
"""Receive buffer; no datagram is longer."""
PACKET_EXPANSION_BYTES_MAX = 64 * 1024
"""Maximum decompressed size of a datagram. memberlist has no such limit."""
PACKET_LAYERS_MAX = 3
"""Maximum nesting of compound and compress layers. Normal senders use 2."""
PACKET_PARTS_MAX = 1024
"""Maximum total parts in all compound messages of one datagram."""
COMPOUND_PARTS_MAX = 255
"""Maximum parts in one compound message, whose count field is one byte."""

# One body.
ARRAY_ITEMS_MAX = 1024
"""Maximum items in an array. msgpack preallocates each array from its declared length, at up to
1024 nesting levels, so the input size alone would not bound memory.
"""
NAME_BYTES_MAX = 255
META_BYTES_MAX = 512
FILTER_EXPRESSION_BYTES_MAX = 256

# One stream.
FRAME_BYTES_MAX = 20 * MIB
"""Maximum declared length of an encrypted frame."""
STREAM_BYTES_MAX = 2 * FRAME_BYTES_MAX
"""Maximum bytes in one direction of a stream."""
STREAM_EXPANSION_BYTES_MAX = 40 * MIB
"""Maximum decompressed size of a stream."""
PUSH_PULL_NODES_MAX = 65536
USER_STATE_BYTES_MAX = 20 * MIB
USER_MESSAGE_BYTES_MAX = 20 * MIB

# Serf's part of a push/pull.
EVENT_SLOTS_MAX = 512
EVENTS_PER_SLOT_MAX = 256
STATUS_LTIMES_MAX = 2 * PUSH_PULL_NODES_MAX
"""Maximum names in one Serf state, which retains failed and left members longer than SWIM.

They are merged in one step, so this also bounds how long the event loop is blocked.
"""

# Long-lived state: enforced by the state machines and the driver.
STREAMS_MAX = 128
"""Concurrent incoming streams."""
LAMPORT_JUMP_MAX = 1 << 32
"""Lamport times further ahead than this are ignored."""
LAMPORT_TIME_MAX = 1 << 63
INCARNATION_MARGIN = 1 << 24
"""Suspicions this close to the u32 maximum are ignored, so that the incarnation cannot wrap."""
