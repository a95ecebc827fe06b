"""Tests and measures three `topics run` processes from outside. Their data goes to TMPDIR."""

import argparse
import inspect
import os
import signal
from collections.abc import Callable
from pathlib import Path

import chaos
import checks
import scale
import targets
import upstream

# A command's parameters with defaults are its flags.
COMMANDS: dict[str, Callable[..., None]] = {
    "check": checks.run,
    "chaos": chaos.run,
    "retention": scale.retention,
    "partitions": scale.busy_partitions,
    "targets": targets.run,
    "kafka-python": upstream.run,
}


def main() -> None:
    parser = argparse.ArgumentParser(prog="run", description=__doc__)
    subparsers = parser.add_subparsers(dest="command", required=True)
    for name, command in COMMANDS.items():
        subparser = subparsers.add_parser(name, help=command.__doc__, description=command.__doc__)
        subparser.add_argument("program", type=Path, help="the topics executable")
        subparser.add_argument("--port", type=int, default=9400, help="the first of 27 free ports")
        for parameter in inspect.signature(command).parameters.values():
            if parameter.default is not parameter.empty:
                subparser.add_argument(
                    f"--{parameter.name.replace('_', '-')}",
                    type=parameter.annotation,
                    default=parameter.default,
                    help="default: %(default)s",
                )
    options = vars(parser.parse_args())
    options["program"] = options["program"].resolve()

    # Debian installs nft and nats-server there.
    os.environ["PATH"] += ":/usr/sbin"
    # An exception stops the brokers, which the default action would leave running.
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    COMMANDS[options.pop("command")](**options)


if __name__ == "__main__":
    main()
