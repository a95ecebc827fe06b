//! The console of real processes, over HTTP and in Chromium.

use serde_json::Value;
use testkit::browser::Page;
use testkit::{Process, wait_for};

use crate::run::{SECRET, Site};
use crate::support::client::{Answer, encode};

fn survey(site: &Site, node: u16) -> Value {
    let response = site.wait_for_http(node, "GET /console.json HTTP/1.1", 200);
    let (_, body) = response.split_once("\r\n\r\n").unwrap();
    serde_json::from_str::<Value>(body).unwrap()["survey"].take()
}

#[test]
fn console_has_a_strict_policy_and_a_setting_turns_it_off() {
    let site = Site::new();
    let _nodes = [1, 2].map(|node| site.start(node));
    let _without = Process::spawn(site.command(3, SECRET).env("PAXOS_CONSOLE", "false"));

    let page = site.wait_for_http(1, "GET / HTTP/1.1", 200);
    assert!(page.contains("default-src 'none'; script-src 'self';"), "{page}");
    let healthy =
        wait_for("health", || Some(survey(&site, 1)).filter(|of| of["state"] == "healthy"));
    assert_eq!(healthy["tolerates"], 1);
    assert!(!healthy.to_string().contains(SECRET));

    site.wait_for_http(3, "OPTIONS /readyz HTTP/1.0", 200);
    site.wait_for_http(3, "GET / HTTP/1.1", 404);
    site.wait_for_http(3, "GET /console.json HTTP/1.1", 404);
    site.wait_for_http(1, "POST /console.json HTTP/1.1", 405);
}

#[test]
#[ignore = "slow"]
fn charts_count_a_pipeline_as_one_command() {
    let site = Site::new();
    let _nodes = [1, 2, 3].map(|node| site.start(node));
    site.wait_for_answer(1, "SET key 0", &Answer::ok());

    let mut client = site.connect(1).unwrap();
    for _ in 0..100 {
        client.send_raw(&encode(&["SET", "key", "1"]).repeat(16)).unwrap();
        assert!((0..16).all(|_| client.receive().unwrap() == Answer::ok()));
    }

    let charted = wait_for("the chart", || {
        let survey = survey(&site, 2);
        let periods = survey["history"].as_array()?.iter();
        Some(periods.filter_map(|of| of["proposed"].as_u64()).sum::<u64>()).filter(|sum| *sum > 100)
    });
    // The start adds a few commands, such as the opening of sessions.
    assert!(charted < 130, "{charted}");
}

fn wait_for_texts(page: &mut Page, expected: &[&str]) {
    wait_for(expected[0], || {
        let text = page.text();
        expected.iter().all(|part| text.contains(part)).then_some(())
    });
}

#[test]
#[ignore = "external: needs Chromium"]
fn open_page_gives_one_advice_during_a_switch_and_keeps_a_selection() {
    let site = Site::new();
    let mut nodes = [1, 2, 3].map(|node| site.start(node));
    site.wait_for_http(1, "GET /readyz HTTP/1.1", 200);
    let mut page = Page::open(&format!("http://{}/", site.status(1)));
    wait_for_texts(&mut page, &["Healthy", "Log commands"]);

    nodes[2].kill();
    nodes[2] = Process::spawn(site.command(3, SECRET).env("PAXOS_TRANSPORT", "tcp"));
    wait_for_texts(&mut page, &["Replicas 1, 2, 3: transport mismatch", "; tcp on replica 3"]);
    assert_eq!(page.text().matches("restart each node").count(), 1);

    // The uptimes in the same table change each second.
    page.evaluate("getSelection().selectAllChildren(document.querySelector('#members small'))");
    nodes[1].kill();
    nodes[2].kill();
    wait_for_texts(&mut page, &["Unavailable", "see paxosctl recover"]);
    assert_eq!(page.evaluate("getSelection().toString()"), site.peer(1));
    assert!(!page.text().contains('`'));
}

#[test]
#[ignore = "external: needs Chromium"]
fn new_card_above_a_selected_one_leaves_the_selection_alone() {
    let site = Site::new();
    let mut nodes = [1, 2, 3].map(|node| site.start(node));
    let healthy =
        wait_for("health", || Some(survey(&site, 1)).filter(|of| of["state"] == "healthy"));
    let node_of = |index: usize| {
        (1..=3).find(|node| healthy["members"][index]["address"] == site.peer(*node)).unwrap()
    };
    let mut page = Page::open(&format!("http://{}/", site.status(node_of(0))));

    nodes[usize::from(node_of(2)) - 1].kill();
    wait_for_texts(&mut page, &["Replica 3: no answer"]);
    page.evaluate("getSelection().selectAllChildren(document.querySelector('#problems strong'))");
    nodes[usize::from(node_of(1)) - 1].kill();
    wait_for_texts(&mut page, &["Replica 2: no answer"]);
    assert_eq!(page.evaluate("getSelection().toString()"), "Replica 3: no answer");
}

#[test]
#[ignore = "external: needs Chromium"]
fn open_page_reports_the_death_of_the_leader_and_then_the_recovery() {
    let site = Site::new();
    let mut nodes = [1, 2, 3].map(|node| site.start(node));
    let healthy =
        wait_for("health", || Some(survey(&site, 1)).filter(|of| of["state"] == "healthy"));
    let id = healthy["leader"].as_u64().unwrap();
    let address = &healthy["members"][id as usize - 1]["address"];
    let leader = (1..=3).find(|node| *address == site.peer(*node)).unwrap();
    let viewed = leader % 3 + 1;

    let mut page = Page::open(&format!("http://{}/", site.status(viewed)));
    let mut wait_for_texts = |expected: &[&str]| wait_for_texts(&mut page, expected);
    wait_for_texts(&["Healthy", "1 failure", "3 of 3"]);

    nodes[usize::from(leader) - 1].kill();
    wait_for_texts(&[
        "Degraded, but serving",
        &format!("No answer from replica {id}"),
        "No further failure",
        "Remedy",
        &format!("Replica {id}: no answer"),
        "Unreachable for",
        &format!("Replica {id} stopped or was unreachable"),
    ]);

    nodes[usize::from(leader) - 1] = site.start(leader);
    wait_for_texts(&["Healthy", "1 failure", "3 of 3", "Leader changes", "p99", "up for"]);

    nodes[usize::from(viewed) - 1].kill();
    wait_for_texts(&["This node does not answer, so the page is"]);
}
