//! The console of real processes, over HTTP and in Chromium.

use serde_json::Value;
use testkit::browser::Page;
use testkit::{Process, wait_for};

use crate::run::{SECRET, Site};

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
    let mut wait_for_texts = |expected: &[&str]| {
        wait_for(expected[0], || {
            let text = page.text();
            expected.iter().all(|part| text.contains(part)).then_some(())
        });
    };
    wait_for_texts(&["Healthy", "1 failure", "3 of 3"]);

    nodes[usize::from(leader) - 1].kill();
    wait_for_texts(&[
        "Degraded",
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
