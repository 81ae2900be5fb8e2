"""The latency calculations of the benchmark with simulated Nodes."""

from __future__ import annotations

import math

from tests.bench import nodes_main

METRICS = """\
# TYPE apiserver_request_duration_seconds histogram
apiserver_request_duration_seconds_bucket{component="apiserver",resource="leases",verb="PUT",le="0.1"} 80
apiserver_request_duration_seconds_bucket{component="apiserver",resource="leases",verb="PUT",le="1"} 100
apiserver_request_duration_seconds_bucket{component="apiserver",resource="leases",verb="PUT",le="+Inf"} 100
apiserver_request_duration_seconds_bucket{component="apiserver",resource="pods",verb="LIST",le="0.1"} 100
apiserver_request_duration_seconds_bucket{component="apiserver",resource="pods",verb="LIST",le="1"} 100
apiserver_request_duration_seconds_bucket{component="apiserver",resource="pods",verb="LIST",le="+Inf"} 100
apiserver_request_duration_seconds_bucket{component="apiserver",resource="pods",verb="WATCH",le="+Inf"} 70
apiserver_request_total{verb="GET"} 5
"""


def test_all_requests_except_watches_are_counted() -> None:
    assert nodes_main.parse_durations(METRICS) == {0.1: 180.0, 1.0: 200.0, math.inf: 200.0}


def test_only_requests_since_the_first_snapshot_are_counted() -> None:
    before, after = {0.1: 100.0, 1.0: 110.0, math.inf: 110.0}, {0.1: 190.0, 1.0: 210.0, math.inf: 210.0}
    assert math.isclose(nodes_main.quantile(before, after, 0.9), 0.1)
    assert math.isclose(nodes_main.quantile(before, after, 0.95), 0.55)
    assert nodes_main.quantile(after, after, 0.99) == 0.0


def test_a_quantile_beyond_all_buckets_is_the_largest_finite_bound() -> None:
    assert nodes_main.quantile({}, {0.1: 0.0, 60.0: 1.0, math.inf: 100.0}, 0.99) == 60.0
