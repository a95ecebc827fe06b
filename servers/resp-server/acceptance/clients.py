"""Client libraries as their users run them, the limits of scripts, and the protected port."""

import subprocess
import time
from typing import Any
from unittest import TestCase

import flask
import limits
import redis
from django.core.cache.backends.redis import RedisCache  # type: ignore[import-untyped]
from flask_session import Session  # type: ignore[import-untyped]
from servers import PATIENCE, Cluster, Wire, persist, wait_until

raises = TestCase().assertRaisesRegex


def url(cluster: Cluster) -> str:
    return f"redis://127.0.0.1:{cluster.ports[0]}"


def lock_extends(cluster: Cluster) -> None:
    client: Any = redis.Redis.from_url(url(cluster))
    with client.lock("lock", timeout=1000) as lock:
        assert not client.lock("lock").acquire(blocking=False)
        assert lock.extend(1000) and 1800 < client.ttl("lock") <= 2000
        assert lock.reacquire() and client.ttl("lock") <= 1000

    start = time.time()
    expiring = client.lock("lock", timeout=0.2)
    assert expiring.acquire(blocking=False)
    assert client.lock("lock", sleep=0.005).acquire(blocking_timeout=PATIENCE)
    assert time.time() - start >= 0.2
    with raises(redis.exceptions.LockNotOwnedError, "no longer owned"):
        expiring.release()


def rate_limits_hold(cluster: Cluster) -> None:
    storage: Any = limits.storage.storage_from_string(url(cluster))
    limit = limits.parse("3/hour")
    for name in ["fixed-window", "sliding-window-counter"] + ["moving-window"] * cluster.has_lists:
        limiter = limits.strategies.STRATEGIES[name](storage)
        assert [limiter.hit(limit, "user") for _ in range(4)] == [True, True, True, False]
        assert limiter.get_window_stats(limit, "user").reset_time > time.time()
        assert storage.reset() == 1


def django_caches(cluster: Cluster) -> None:
    cache = RedisCache(url(cluster), {})
    assert cache.add("a", 1) and not cache.add("a", 2) and cache.incr("a") == 2
    cache.set_many({"b": [1], "c": "x"}, timeout=1000)
    assert cache.get_many(["b", "c", "d"]) == {"b": [1], "c": "x"}
    assert cache.touch("b", None) and cache.touch("c", 0) and not cache.has_key("c")
    assert cache.clear() and cache.get("b") is None


def flask_keeps_sessions(cluster: Cluster) -> None:
    app = flask.Flask(__name__)
    app.config.update(TESTING=True, SESSION_TYPE="redis", SESSION_REDIS=cluster.client())
    Session(app)

    @app.get("/")
    def visit() -> str:
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    browser = app.test_client()
    assert [browser.get("/").text for _ in range(3)] == ["1", "2", "3"]
    [key] = cluster.client().keys("session:*")
    assert cluster.client().ttl(key) > 0


def large_requests_work(cluster: Cluster) -> None:
    client = cluster.client()
    keys = [b"key:%d" % number for number in range(10_000)]
    pipeline = client.pipeline()
    for key in keys:
        pipeline.set(key, key * 4)

    assert pipeline.execute() == [True] * len(keys)
    assert client.mget(keys[:2000]) == [key * 4 for key in keys[:2000]]
    assert sorted(client.scan_iter(count=1000)) == sorted(client.keys()) == sorted(keys)


def keys_expire(cluster: Cluster) -> None:
    client = cluster.client()
    for is_visible in client.get, client.keys, lambda key: client.incr(key) > 1:
        client.set("brief", 1, px=20)
        time.sleep(0.025)
        assert not is_visible("brief")

    # Expiry is a change only if it comes after the WATCH.
    wire = Wire(cluster.ports[0])
    for pause in 0, 0.11:
        wire.call("SET", "brief", "1", "PX", "100")
        time.sleep(pause)
        wire.call("WATCH", "brief")
        existed = wire.call("EXISTS", "brief") == (":", "1")
        time.sleep(0.11)
        wire.call("MULTI")
        reply = wire.call("EXEC")
        assert reply == ("*", []) if pause else not existed or reply == ("*", "-1")


def scripts_stay_within_limits(cluster: Cluster) -> None:
    runaways = {
        "while true do pcall(function() while true do end end) end": "time limit",
        "local function f() while true do end end xpcall(f, f)": "time limit",
        "return ('a'):rep(99):find(('a*'):rep(30) .. 'b')": "time limit",
        "pcall(function() local s = 'x' for i = 1, 40 do s = s .. s end end)": "memory|time limit",
        "local t = {} t[1] = t return t": "TOOLARGE|time limit",
    }
    wires = [Wire(cluster.ports[0]) for _ in runaways]
    for wire, script in zip(wires, runaways, strict=True):
        wire.send("EVAL", "redis.call('set', 'partial', 1) " + script, "0")
    for wire, error in zip(wires, runaways.values(), strict=True):
        TestCase().assertRegex(wire.receive()[1], error)
    assert not cluster.client().exists("partial")

    for script in [
        "return ('a'):rep(1e5):find(('a?'):rep(1e5))",
        "return unpack({}, 0, 2^31 - 1)",
        "local function f() return 1 + f() end f()",
        "local t = {} t[1] = t return cjson.encode(t)",
        "return loadstring('return 1')()",
        "\x1bLua",
    ]:
        assert wires[0].call("EVAL", script, "0")[0] == "-", script


def port_is_protected(cluster: Cluster) -> None:
    port = cluster.ports[0]
    request = "openssl req -x509 -newkey ed25519 -nodes -keyout key -out cert -subj /CN=test"
    request += " -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:false"
    subprocess.run(request.split(), cwd=cluster.dir, check=True, capture_output=True)
    (cluster.dir / "password").write_text("open sesame\n")
    flags = "--tls-cert-file=cert --tls-key-file=key --tls-ca-cert-file=cert"
    cluster.kill(port)
    cluster.start(port, "--password-file=password", *flags.split())

    anonymous: dict[str, Any] = {"ssl": True, "ssl_ca_certs": cluster.dir / "cert"}
    tls = anonymous | {"ssl_certfile": cluster.dir / "cert", "ssl_keyfile": cluster.dir / "key"}
    client = cluster.client(port, password="open sesame", **tls)
    persist(lambda: client.set("large", "v" * 300_000))
    wait_until(lambda: client.get("large") == b"v" * 300_000)

    for password in None, "wrong":
        with raises(redis.AuthenticationError, "."):
            cluster.client(port, password=password, **tls).get("large")
    for options in {}, anonymous:
        with raises(redis.RedisError, "."):
            cluster.client(port, password="open sesame", **options).get("large")

    cluster.kill(port)
    cluster.start(port)
    assert cluster.processes[port].wait(PATIENCE) == 1
    assert "last protected by --password-file" in (cluster.dir / "log").read_text()
