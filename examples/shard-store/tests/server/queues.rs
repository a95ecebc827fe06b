//! Blocking commands, deadlines, and the password.

use tempfile::TempDir;
use testkit::Process;

use crate::process::{
    Single, check, check_pipelined, connect, free_base_port, host_command, shown, turn, wait_for,
    wait_until_ready,
};

#[test]
fn a_blocked_client_gets_its_item_and_then_the_rest_of_its_pipeline() {
    let host = Single::start();
    let mut waiter = host.client();
    // The earlier reply is sent when the wait begins.
    waiter.send_raw(b"PING\r\nBLMOVE jobs working LEFT LEFT 0\r\n").unwrap();
    assert_eq!(shown(&waiter.receive().unwrap()), "PONG");
    waiter.send_raw(b"BRPOP none working 0\r\n").unwrap();

    let mut quitter = host.client();
    quitter.send_raw(b"PING\r\nBLPOP jobs 0\r\n").unwrap();
    assert_eq!(shown(&quitter.receive().unwrap()), "PONG");
    drop(quitter);
    let mut client = host.client();
    wait_for("the disconnection", || {
        shown(&client.say("INFO clients").unwrap()).contains("connected_clients:2").then_some(())
    });

    check(&mut client, "RPUSH jobs a b => :2");
    assert_eq!(shown(&waiter.receive().unwrap()), "'a'");
    assert_eq!(shown(&waiter.receive().unwrap()), "['working' 'a']");
    check(&mut client, "BLPOP jobs 0 => ['jobs' 'b']\nBLPOP jobs 0.01 => []");
}

#[test]
fn a_password_guards_every_command_and_a_stop_ends_waits_and_keeps_deadlines() {
    let _turn = turn();
    let dir = TempDir::new().unwrap();
    let base = free_base_port();
    let start = || {
        let mut host = Process::spawn(host_command(dir.path(), base, 1, 1).arg("--requirepass=pw"));
        wait_until_ready(&mut host);
        (host, connect(base + 1))
    };

    let (mut host, mut client) = start();
    check_pipelined(
        &mut client,
        "SET a 1 => -NOAUTH
         HELLO 3 => -NOAUTH
         HELLO 3 AUTH default wrong => -WRONGPASS
         AUTH other pw => -WRONGPASS
         MULTI => -NOAUTH
         AUTH pw => OK
         GET a => nil
         RESET => RESET
         EVAL return 0 => -NOAUTH
         AUTH default pw => OK
         RPUSH lasting a b => :2
         EXPIREAT lasting 4000000000 => :1
         SET brief 1 PX 200 => OK",
    );
    client.send_raw(b"PING\r\nBLPOP none 0\r\n").unwrap();
    assert_eq!(shown(&client.receive().unwrap()), "PONG");
    assert!(host.terminate().success());
    assert_eq!(shown(&client.receive().unwrap()), "-BUSY");

    let (_host, mut client) = start();
    check(&mut client, "AUTH pw => OK\nLPOP lasting => 'a'\nEXPIRETIME lasting => :4000000000");
    wait_for("the sweep", || {
        shown(&client.say("INFO").unwrap()).contains("keys:1\\r").then_some(())
    });
}
