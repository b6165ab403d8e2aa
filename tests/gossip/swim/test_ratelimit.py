"""The token bucket."""

from gossip.swim.ratelimit import TokenBucket


def test_bucket_allows_its_burst_then_its_rate_and_saves_no_more_than_the_burst():
    bucket = TokenBucket(rate_per_s=2, burst=5, now=0)
    allowed = [sum(bucket.try_acquire(now=now) for _ in range(20)) for now in (0, 1, 1.25, 1.5, 99)]
    assert allowed == [5, 2, 0, 1, 5]
