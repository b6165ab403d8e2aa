"""Reasons why SWIM drops a well-formed message. Each has its own metric.

These are values of `MessageDropped.reason`. Decoding errors are in `gossip.wire.reasons`. Normal
traffic, such as a duplicate rumor or a late ack, is not reported.
"""

# Alive, suspect and dead messages.
BAD_NAME = "claim-bad-name"
BAD_META = "claim-bad-meta"
BAD_VSN = "claim-bad-vsn"
BAD_ADDRESS = "claim-bad-address"
INCOMPATIBLE_VERSIONS = "claim-incompatible-versions"
NOT_ADMITTED = "claim-not-admitted"
OTHER_HOST = "claim-from-another-host"
INCARNATION_ZERO = "claim-incarnation-zero"
MEMBERS_MAX = "members-max"
INCARNATION_LIMIT = "accusation-at-incarnation-limit"
REJOIN_PING_FAILED = "dead-member-does-not-answer"

# Probing.
PING_FOR_ANOTHER_NAME = "ping-for-another-name"
INDIRECT_PINGS_MAX = "indirect-pings-max"
DIALS_MAX = "dials-max"
ANSWER_RATE = "answer-rate-to-strangers"
TCP_PING_ONLY = "probe-answered-by-tcp-only"

# Broadcasts and push/pull.
RUMOR_TOO_LARGE = "rumor-too-large"
MERGE_INCOMPATIBLE = "merge-incompatible-versions"
MERGE_NOT_ADMITTED = "merge-not-admitted"
REFUSED_POOL = "sender-in-refused-pool"
UNKNOWN_STREAM = "unknown-stream"
