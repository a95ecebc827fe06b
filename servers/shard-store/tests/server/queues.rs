//! Blocking commands, deadlines, and the password.

use crate::process::{Cluster, check, check_pipelined, shown, wait_for};

#[test]
fn a_blocked_client_gets_its_item_and_then_the_rest_of_its_pipeline() {
    let cluster = Cluster::started(1);
    let mut waiter = cluster.client(1);
    // The earlier reply is sent when the wait begins.
    waiter.send_raw(b"PING\r\nBLMOVE jobs working LEFT LEFT 0\r\n").unwrap();
    assert_eq!(shown(&waiter.receive().unwrap()), "PONG");
    waiter.send_raw(b"BRPOP none working 0\r\n").unwrap();

    let mut quitter = cluster.client(1);
    quitter.send_raw(b"PING\r\nBLPOP jobs 0\r\n").unwrap();
    assert_eq!(shown(&quitter.receive().unwrap()), "PONG");
    drop(quitter);
    let mut client = cluster.client(1);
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
    let mut cluster = Cluster::new(1);
    cluster.start_all(&["--requirepass=pw"]);
    let mut client = cluster.client(1);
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
    cluster.hosts[1].stop();
    assert_eq!(shown(&client.receive().unwrap()), "-BUSY");

    cluster.start_all(&["--requirepass=pw"]);
    let mut client = cluster.client(1);
    check(&mut client, "AUTH pw => OK\nLPOP lasting => 'a'\nEXPIRETIME lasting => :4000000000");
    wait_for("the sweep", || {
        shown(&client.say("INFO").unwrap()).contains("keys:1\\r").then_some(())
    });
}
