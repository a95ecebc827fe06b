#!/usr/bin/env python3
"""Moves money between two accounts on different shards, in one transaction.

Needs redis-py (`pip install redis`) and a running `shard-store`.
"""

import argparse
import sys

import redis

OPENING_BALANCE = 100


def transfer(client: redis.Redis, source: str, target: str, amount: int) -> tuple[int, int]:
    """Returns the new balances. Raises ValueError if the source has too little."""
    with client.pipeline() as pipe:
        while True:
            pipe.watch(source)  # type: ignore[no-untyped-call]
            balance = int(pipe.get(source) or 0)
            if balance < amount:
                raise ValueError(f"{source} has only {balance}")
            pipe.multi()
            pipe.decrby(source, amount)
            pipe.incrby(target, amount)
            try:
                source_balance, target_balance = pipe.execute()
            except redis.WatchError as error:
                # redis-py raises this for a lost connection too, when EXEC may have been applied.
                if error.__context__ is not None:
                    raise
                continue  # Another client changed the source after WATCH.
            return source_balance, target_balance


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("amount", type=int, nargs="?", default=10, help="default: 10")
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=7401)
    options = parser.parse_args()
    if options.amount <= 0:
        parser.error("the amount must be positive")

    client = redis.Redis(host=options.host, port=options.port)
    try:
        # These two keys hash to different shards.
        client.set("alice", OPENING_BALANCE, nx=True)
        alice, bob = transfer(client, "alice", "bob", options.amount)
    except (ValueError, redis.RedisError) as error:
        # An error that starts with UNKNOWN means that the transfer may have been applied.
        sys.exit(f"transfer.py: {error}")
    print(f"moved {options.amount} from alice to bob: alice has {alice}, bob has {bob}")


if __name__ == "__main__":
    main()
