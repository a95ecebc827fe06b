//! `HELLO` and the state of a connection.

use kv_server::limits::BUFFERS_BYTES_MAX;

use crate::support::client::Answer;
use crate::wire::Server;

#[test]
fn hello_switches_the_protocol_at_its_place_in_a_pipeline() {
    let server = Server::start();
    let mut client = server.client();
    let pipeline = "GET a\nHELLO 3\nMGET a\nHELLO 4\nINFO paxos nothing paxos\nCONFIG GET save\n\
                    HELLO 2\nGET a\nHELLO 3\nRESET\nGET a\n";
    client.send_raw(pipeline.as_bytes()).unwrap();
    let mut next = || client.receive().unwrap();
    assert_eq!(next(), Answer::Nil);
    assert!(matches!(next(), Answer::Map(_)));
    assert_eq!(next(), Answer::Array(vec![Answer::Null]));
    assert_eq!(next().error_word(), "NOPROTO");
    assert_eq!(next(), Answer::Verbatim("txt:Paxos 0".into()));
    assert_eq!(next(), Answer::Map(vec![(Answer::bulk("save"), Answer::bulk(""))]));
    assert!(matches!(next(), Answer::Array(_)));
    assert_eq!(next(), Answer::Nil);
    assert!(matches!(next(), Answer::Map(_)));
    assert_eq!(next(), Answer::Simple("RESET".into()));
    assert_eq!(next(), Answer::Nil);
    server.stop(BUFFERS_BYTES_MAX);
}

#[test]
fn names_belong_to_one_connection_and_a_failed_hello_changes_nothing() {
    let server = Server::start();
    let mut client = server.client();
    let mut other = server.client();
    assert_eq!(client.say("HELLO 3 SETNAME me AUTH nobody x").unwrap().error_word(), "WRONGPASS");
    assert_eq!(client.say("CLIENT GETNAME").unwrap(), Answer::Nil);
    assert!(matches!(client.say("HELLO 3 AUTH default x SETNAME me").unwrap(), Answer::Map(_)));
    assert_eq!(client.say("CLIENT GETNAME").unwrap(), Answer::bulk("me"));
    assert_eq!(other.say("CLIENT GETNAME").unwrap(), Answer::Nil);
    assert_ne!(client.say("CLIENT ID").unwrap(), other.say("CLIENT ID").unwrap());
    assert_eq!(client.call(&["CLIENT", "SETINFO", "LIB-NAME", "a b\n"]).unwrap(), Answer::ok());
    let Answer::Verbatim(info) = client.say("CLIENT INFO").unwrap() else { panic!("no text") };
    assert!(info.contains(r" name=me db=0 user=default resp=3 lib-name=a\x20b\n "), "{info}");
    server.stop(BUFFERS_BYTES_MAX);
}
