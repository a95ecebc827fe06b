//! Scripts are isolated from each other, and atomic among other writers.

use kv_server::limits::BUFFERS_BYTES_MAX;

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
