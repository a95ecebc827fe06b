"""The short checks, which CI runs."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

import clients
import reports
from cluster import Cluster, running
from history_test import checker_finds_each_anomaly

Check = Callable[[Cluster], None]

WITHOUT_FAULTS: list[Check] = [
    clients.kcat_resumes,
    clients.confluent_kafka_resumes,
    clients.kafka_python_resumes,
    clients.aiokafka_resumes,
    clients.kafkajs_resumes,
    reports.retention_never_shifts_offsets,
    reports.time_lookups_are_exact_inside_compressed_batches,
    reports.kcat_compresses,
]
WITH_EXPIRY: list[Check] = [
    reports.producer_continues_after_its_state_expires,
    reports.offsets_of_abandoned_groups_expire,
]
WITH_FAULTS: list[Check] = [
    reports.retries_after_a_leader_kill_return_their_offsets,
    reports.leader_changes_never_reset_a_consumer,
    reports.failed_write_has_no_offset_and_blocks_no_consumer,
    reports.consuming_works_after_expiry_and_a_restart,
    reports.each_offset_has_one_value_under_pauses_and_kills,
]

FLAGS = ["--retention-interval=500ms", "--default-partitions=2"]
EXPIRY_FLAGS = [*FLAGS, "--producer-expiry=2s", "--offsets-retention=2s"]
# For a debug build on a busy machine.
SLOW_TIMERS = {"PAXOS_HEARTBEAT_INTERVAL": "250ms", "PAXOS_ELECTION_TIMEOUT": "1s"}
# With their defaults, some clients fail or wait for minutes if a leader changes at the wrong time.
STABLE_LEADERS = {
    "PAXOS_HEARTBEAT_INTERVAL": "500ms",
    "PAXOS_ELECTION_TIMEOUT": "3s",
    "PAXOS_REQUEST_TIMEOUT": "30s",
    "PAXOS_DISK_STALL": "30s",
}


def run_check(cluster: Cluster, check: Check) -> None:
    start = time.monotonic()
    step_downs = cluster.total("step_downs_total")
    try:
        check(cluster)
    except Exception as error:
        # Balancing or a stall can still move a leader. That never excuses a wrong result.
        gave_up = check.__module__ == clients.__name__ and not isinstance(error, AssertionError)
        if not gave_up or cluster.total("step_downs_total") == step_downs:
            raise
        print(f"repeating {check.__name__} after a leader change and {error!r}")
        check(cluster)

    cluster.wait_healthy()
    print(f"ok {check.__name__} ({time.monotonic() - start:.1f} s)\n", end="")


def run_suite(checks: list[Check], only: str, brokers: AbstractContextManager[Cluster]) -> None:
    if chosen := [check for check in checks if only in check.__name__]:
        threads = 1 if checks is WITH_FAULTS else len(chosen)
        with brokers as cluster, ThreadPoolExecutor(threads) as pool:
            list(pool.map(partial(run_check, cluster), chosen))


def run(program: Path, port: int, only: str = "") -> None:
    """Checks five clients and ten public reports, or those whose names contain ONLY."""
    names = [check.__name__ for check in WITHOUT_FAULTS + WITH_EXPIRY + WITH_FAULTS]
    if not any(only in name for name in names):
        raise SystemExit(f"the checks are {', '.join(names)}")

    checker_finds_each_anomaly()
    print("ok checker_finds_each_anomaly")

    # The checks mostly wait, so three clusters run at once.
    with ThreadPoolExecutor() as pool:
        suites = [
            pool.submit(run_suite, checks, only, cluster)
            for checks, cluster in (
                (WITH_FAULTS, running(program, port, *FLAGS, **SLOW_TIMERS)),
                (WITHOUT_FAULTS, running(program, port + 9, *FLAGS, **STABLE_LEADERS)),
                (WITH_EXPIRY, running(program, port + 18, *EXPIRY_FLAGS, **STABLE_LEADERS)),
            )
        ]
    for suite in suites:
        suite.result()
