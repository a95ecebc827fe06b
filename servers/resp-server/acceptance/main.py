"""Checks kv or shard-store against redis-server and real client libraries.

The environment variables SEEDS, CLIENTS and KILLS make the checks larger.
"""

import argparse
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import clients
import concurrency
import differential
from servers import Cluster, persist

Check = Callable[[Cluster], None]

# By the number of servers.
CHECKS: dict[int, list[Check]] = {
    1: [
        differential.replies_match_redis,
        clients.lock_extends,
        clients.rate_limits_hold,
        clients.django_caches,
        clients.flask_keeps_sessions,
        clients.keys_expire,
        clients.scripts_stay_within_limits,
        clients.large_requests_work,
        clients.port_is_protected,
    ],
    3: [concurrency.contended_scripts_succeed, concurrency.locks_and_queues_survive_kills],
}


def run(check: Check, cluster: Cluster) -> None:
    start = time.monotonic()
    cluster.client().flushall()
    check(cluster)
    print(f"ok {check.__name__} ({time.monotonic() - start:.1f} s)", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the kv or shard-store executable")
    parser.add_argument("port", type=int, help="the first of eight free ports")
    parser.add_argument("checks", nargs="*", help="the names of checks (default: all)")
    options = parser.parse_args()
    names = {check.__name__ for checks in CHECKS.values() for check in checks}
    if not names.issuperset(options.checks):
        parser.error(f"the checks are {', '.join(sorted(names))}")

    for size, checks in CHECKS.items():
        if chosen := [check for check in checks if check.__name__ in (options.checks or names)]:
            with Cluster(options.program.resolve(), options.port, size) as cluster:
                try:
                    cluster.start_all()
                    for check in chosen:
                        persist(partial(run, check, cluster))
                except BaseException:
                    print((cluster.dir / "log").read_text()[-2000:])
                    raise


if __name__ == "__main__":
    main()
