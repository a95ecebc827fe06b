"""Sends the same seeded commands to redis-server and to a server, and compares the replies."""

import os
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from random import Random
from typing import Any

import redis
from servers import OUT_OF_TIME, Cluster, Wire, persist

# A lowercase word stands for a random argument of that kind.
STRINGS = """
GET key|SET key value|SET key value option|SET key value option option|SETNX key value
SET key value lifetime|SET key value option lifetime|SETEX key seconds value
PSETEX key millis value|GETSET key value|GETDEL key|APPEND key value|STRLEN key|INCR key|DECR key
INCRBY key index|DECRBY key index|MGET key key key|MSET key value key value|DEL key key
UNLINK key|EXISTS key key|TOUCH key|TYPE key|GETEX key|GETEX key PERSIST|GETEX key lifetime
EXPIRE key seconds|EXPIRE key seconds when|PEXPIRE key millis when when|EXPIRE key -1 when
PEXPIRE key 0|EXPIREAT key date when|PEXPIREAT key 5|PERSIST key|TTL key|PTTL key|EXPIRETIME key
PEXPIRETIME key|PING|ECHO value
"""
LISTS = """
LPUSH key value value|RPUSH key value value value|RPUSH key value long value|LPOP key|RPOP key
LPOP key 2|RPOP key 0|LLEN key|LRANGE key index index|LINDEX key index|LREM key index value
LTRIM key index index|LMOVE key key end end|RPOPLPUSH key key|BLPOP key 0.01|BRPOP key key 0.01
BLMOVE key key end end 0.01|BRPOPLPUSH key key 0.01
"""
OUTSIDE_TRANSACTIONS = """
KEYS [ab]*|SCAN 0 COUNT 1000 MATCH [^a]|SCAN 0 TYPE string COUNT 1000|DBSIZE|SCAN X|SCAN 0 COUNT 0
FLUSHDB X|EXEC|DISCARD|UNWATCH|WATCH|SELECT X|AUTH A|AUTH A B C|SCRIPT|SCRIPT LOAD|SCRIPT KILL
SCRIPT FLUSH|SCRIPT FLUSH X|SCRIPT LOAD return(1)|SCRIPT EXISTS sha X|EVALSHA sha 0|EVAL X -1
EVALSHA_RO sha 1 key|EVAL X 2 key|EVAL X X|EVAL_RO return(redis.call('del','a')) 0
"""
MISTAKES = """
INCRBY key 1.5|SET key value EX 0|MSET key value key|PING A B|SCAN X|FLUSHDB X|SELECT X|SELECT 99
AUTH A|AUTH A B|HELLO 9|SCRIPT KILL|SCRIPT FLUSH X|SCRIPT LOAD|EVAL X -1|CONFIG GET|COMMAND COUNT X
WATCH key|WATCH|MULTI X|DISCARD X|EXEC X
"""
CHOICES = {
    "key": ["a", "b", "c", "d"],
    "value": ["1", "1", "-7", "x", "", "9223372036854775807", "\xff\r\n"],
    "long": ["y" * 3000],
    "index": ["0", "1", "2", "-1", "-2", "9", "-9"],
    "option": ["NX", "xx", "GET", "KEEPTTL"],
    "when": ["NX", "XX", "gt", "LT"],
    "end": ["LEFT", "right"],
    "date": ["4000000000", "4100000000"],
    "sha": ["930269f31393d0be681588b6ab08dccee7d6bb67"],
}
EXTREMES = [(":", str(2**63 - 1)), (":", str(-(2**63)))]
# Runs the commands in ARGV, each of which follows its length.
INTERPRETER = """local replies, at = {}, 1
while ARGV[at] do
  replies[#replies + 1] = redis.%s(unpack(ARGV, at + 1, at + ARGV[at]))
  at = at + ARGV[at] + 1
end
return replies"""


def templates(text: str) -> list[str]:
    return text.strip().replace("\n", "|").split("|")


def is_alike(ours: tuple[str, Any], theirs: tuple[str, Any]) -> bool:
    """Compares exactly, except for times: the servers get a command at different moments."""
    if ours[0] == theirs[0] == ":" and 10**5 < int(theirs[1]) < 10**14:
        return abs(int(ours[1]) - int(theirs[1])) < 60_000
    if isinstance(ours[1], list) and isinstance(theirs[1], list):
        return len(ours[1]) == len(theirs[1]) and all(map(is_alike, ours[1], theirs[1]))
    # How Redis converts a Lua number that does not fit depends on the processor.
    return ours == theirs or ours in EXTREMES and theirs in EXTREMES


class Round:
    """The commands of one seed, from an empty database."""

    def __init__(self, cluster: Cluster, seed: int) -> None:
        self.random = Random(seed)
        self.templates = templates(STRINGS) + templates(LISTS) * 2 * cluster.has_lists
        # Distinct and far apart, so that GT and LT do not depend on timing.
        self.lifetimes = self.random.sample(range(200_000, 10**9, 200_000), 2000)
        self.ours = Wire(cluster.ports[0])
        self.theirs = Wire(cluster.spare_port)
        self.history = [f"seed {seed}"]

        for wire in self.ours, self.theirs:
            wire.call("HELLO", str(2 + seed % 2))
        self.compare(["FLUSHALL"], ["SCRIPT", "FLUSH"])

    def fill(self, template: str) -> Iterator[str]:
        for word in template.split():
            if word == "lifetime":
                yield from self.fill(self.random.choice(["EX seconds", "PX millis", "EXAT date"]))
            elif word in ("seconds", "millis"):
                yield str(self.lifetimes.pop() * (1000 if word == "millis" else 1))
            else:
                yield self.random.choice(CHOICES.get(word, [word]))

    def command(self) -> list[str]:
        return list(self.fill(self.random.choice(self.templates)))

    def damaged_command(self) -> list[str]:
        words = self.command()
        # Documented: arguments are checked before the key is looked up.
        if words[0] not in ("GETEX", "LINDEX"):
            at = self.random.randint(1, len(words))
            words[at : at + 1] = self.random.choice([[], ["?"], ["-3"], ["?", "?"]])
        return words

    def mistake(self) -> list[str]:
        return list(self.fill(self.random.choice(templates(MISTAKES))))

    def script(self) -> list[str]:
        commands = [self.command() for _ in range(4)]
        # Documented: a script may call a blocking command, as in Redis 7.2.
        commands = [words for words in commands if not words[0].startswith("B")]
        text = INTERPRETER % self.random.choice(["call", "pcall"])
        arguments = [word for words in commands for word in (str(len(words)), *words)]
        return ["EVAL", text, *self.fill("2 key key"), *arguments]

    def pattern_script(self) -> list[str]:
        atoms = ["a", "b", ".", "%a", "%D", "[ab]", "[^a]", "[0-9%.]", "%("]
        items = [atom + count for atom in atoms for count in ("", "*", "+", "-", "?")]
        items += ["()", "(a*)", "(.)", "(%w+(b?))", "%b()", "%f[%a]"] * 3
        pattern = "".join(self.random.choices(items, k=self.random.randint(0, 3)))
        pattern = self.random.choice(["%s", "%s", "^%s", "%s$", "(.)%s%%1"]) % pattern
        text = """local s, p, all = ARGV[1], ARGV[2], {}
            for a, b in s:gmatch(p) do all[#all + 1] = {a, b} end
            return {all, {s:find(p, ARGV[3])}, {s:match(p)}, {s:gsub(p, '<%0%1%%>')}}"""
        subject = "".join(self.random.choices("aab1.()", k=8))
        return ["EVAL", text, "0", subject, pattern, *self.fill("index")]

    def transaction(self) -> None:
        if self.random.random() < 0.6:
            self.compare(list(self.fill("WATCH key key")), self.command())
        makers: list[Callable[[], list[str]]] = [
            self.command,
            self.damaged_command,
            self.mistake,
            self.script,
            lambda: ["GET"],
            lambda: ["UNWATCH"],
        ]
        queued = [make() for make in self.random.choices(makers, [30, 8, 6, 4, 1, 1], k=4)]
        self.compare(["MULTI"], *queued, self.random.choice([["EXEC"]] * 9 + [["DISCARD"]]))

    def compare(self, *pipeline: list[str]) -> None:
        for words in pipeline:
            self.ours.send(*words)
            self.theirs.send(*words)

        for words in pipeline:
            replies = [self.ours.receive(), self.theirs.receive()]
            if OUT_OF_TIME in str(replies[0]):
                raise redis.ResponseError(OUT_OF_TIME)
            for marker, items in replies:
                if marker == "*" and words[0] in ("KEYS", "SCAN"):
                    (items if words[0] == "KEYS" else items[1][1]).sort()
            self.history.append(f"{words} => {replies[0]}".replace(CHOICES["long"][0], "yyy"))
            assert is_alike(*replies), "\n".join([*self.history, f"Redis: {replies[1]}"])


def run_round(cluster: Cluster, seed: int) -> int:
    current = Round(cluster, seed)
    for _ in range(15):
        current.compare(current.command(), current.command(), current.damaged_command())
        current.compare(list(current.fill(current.random.choice(templates(OUTSIDE_TRANSACTIONS)))))
        current.compare(current.script(), current.pattern_script())
        current.transaction()
    return len(current.history) - 1


def compare_scripts(cluster: Cluster) -> None:
    current = Round(cluster, 0)
    for script in Path(__file__).with_name("scripts.txt").read_text().splitlines():
        current.compare(["EVAL", script, "1", "a", "first", "2"])


def replies_match_redis(cluster: Cluster) -> None:
    reference = cluster.spawn(
        "redis-server",
        "--bind",
        "127.0.0.1",
        "--port",
        str(cluster.spare_port),
        "--save",
        "",
        "--hz",
        "500",
    )
    persist(partial(compare_scripts, cluster))

    seeds = range(int(os.environ.get("SEEDS", "4")))
    print(f"  {sum(persist(partial(run_round, cluster, seed)) for seed in seeds)} replies agree")
    reference.kill()
