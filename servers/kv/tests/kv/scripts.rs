//! Scripts are isolated from each other, and atomic among other writers.

use kv_server::limits::BUFFERS_BYTES_MAX;
use resp_server::expiry::wall_clock;
use resp_server::limits::SCRIPT_TIMEOUT;

use crate::support::client::{Answer, Client};
use crate::wire::Server;

fn eval(client: &mut Client, script: &str) -> Answer {
    client.call(&["EVAL", script, "1", "a"]).unwrap()
}

#[test]
fn a_script_leaves_nothing_behind_for_the_next() {
    const CHECK_AND_SPOIL: &str = "
        local methods = getmetatable('')
        for _, it in ipairs { _G, string, table, math, cjson, redis, KEYS, ARGV, methods } do
          assert(rawget(it, 'mark') == nil)
          rawset(it, 'mark', 1)
        end
        assert(getmetatable(math) == nil and getmetatable(methods) == nil)
        assert(('a'):upper() == 'A' and ('a').mark == 1 and tostring(1) == '1')
        setmetatable(math, {})
        setmetatable(methods, { __metatable = false })
        string.upper, tostring, methods.__index = nil
        return 1";
    let server = Server::start();
    let mut client = server.client();
    for round in 0..100 {
        assert_eq!(eval(&mut client, CHECK_AND_SPOIL), Answer::Integer(1));
        if round % 10 == 0 {
            let pause = eval(&mut client, "return collectgarbage('setpause', 1000)");
            assert_eq!(pause, Answer::Integer(200));
            assert_eq!(eval(&mut client, "return ('x'):rep(2 ^ 26)").error_word(), "ERR");
        }
    }
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_script_is_one_log_command_except_for_a_while_after_a_conflict() {
    let server = Server::start();
    let mut client = server.client();
    let mut increment = |expected| {
        assert_eq!(eval(&mut client, "return redis.call('incr', 'a')"), Answer::Integer(expected));
        server.local.groups.lock().unwrap().drain(..).count()
    };
    increment(1);
    assert_eq!(increment(2), 1);

    server.local.start_lagging();
    assert_eq!([3, 4, 5].map(&mut increment), [1, 3, 2]);
    let later = (6..50).map(|expected| {
        server.local.start_lagging();
        increment(expected)
    });
    assert!(later.collect::<Vec<_>>().ends_with(&[1, 1]));
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn scripts_that_count_keys_and_add_one_each_see_all_earlier_ones() {
    const JOIN: &str = "local count = #redis.call('keys', 'seat:*') \
                        redis.call('set', KEYS[1], 1, 'ex', 600) return count";

    let server = Server::start();
    let join = |number: usize| {
        let mut client = server.client();
        move || {
            let seats = (0..5).map(|round| format!("seat:{number}:{round}"));
            let counts = seats.map(|seat| client.call(&["EVAL", JOIN, "1", &seat]).unwrap());
            counts.collect::<Vec<_>>()
        }
    };
    let clients: Vec<_> = (0..6).map(join).map(std::thread::spawn).collect();

    let counts: Vec<_> = clients.into_iter().flat_map(|client| client.join().unwrap()).collect();
    assert!((0..30).all(|count| counts.contains(&Answer::Integer(count))), "{counts:?}");
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_script_does_not_fail_because_its_replica_lags() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(eval(&mut client, "redis.call('set', 'a', 2 ^ 26) return 1"), Answer::Integer(1));
    server.local.start_lagging();
    assert_eq!(client.say("SET a 2").unwrap(), Answer::ok());
    assert_eq!(eval(&mut client, "return ('x'):rep(redis.call('get', 'a'))"), Answer::bulk("xx"));
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_script_does_not_fail_because_it_waits_for_an_election() {
    let server = Server::start();
    let mut client = server.client();
    assert_eq!(eval(&mut client, "return 1"), Answer::Integer(1));

    *server.local.delay.lock().unwrap() = SCRIPT_TIMEOUT;
    let script = "redis.call('time') return redis.call('incr', 'a')";
    assert_eq!(eval(&mut client, script), Answer::Integer(1));
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn a_script_on_an_idle_store_sees_the_present_time() {
    for script in [
        "local time = redis.call('time') return time[1] * 1000 + time[2] / 1000",
        "redis.call('set', 'a', 1, 'px', 60000) return redis.call('pexpiretime', 'a') - 60000",
    ] {
        let server = Server::start();
        let mut client = server.client();
        assert_eq!(eval(&mut client, "return 1"), Answer::Integer(1));

        let start = wall_clock() + 2;
        while wall_clock() < start {
            std::thread::yield_now();
        }
        let Answer::Integer(time) = eval(&mut client, script) else { panic!("{script}") };
        assert!(u64::try_from(time).unwrap() >= start, "{script}");

        // The next run gets the time before it starts, with the command that loads its key.
        server.local.groups.lock().unwrap().clear();
        eval(&mut client, script);
        assert_eq!(server.local.groups.lock().unwrap()[0], 2);
        server.stop(BUFFERS_BYTES_MAX);
    }
}
