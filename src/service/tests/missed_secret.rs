//! A member that was down while the secret was changed.

use core::time::Duration;

use tokio::time::sleep;

use super::credentials::with_secret;
use super::{Site, Words, simulate, start_ready};
use crate::service::AppNode;
use crate::settings::{Secret, Settings};

const NOTICED_WITHIN: Duration = Duration::from_secs(10);

fn mismatch(node: &AppNode<Words>) -> Option<String> {
    let mut problems = node.problems().list().into_iter();
    problems.find(|problem| problem.name == "secret_mismatch").map(|problem| problem.cause)
}

async fn restart(node: &mut AppNode<Words>, settings: Settings) {
    node.shutdown().await.unwrap();
    *node = start_ready(settings).await;
}

fn with_both(site: &Site, node: usize, new: &Secret) -> Settings {
    Settings { previous_secret: Some(site.secret.clone()), ..with_secret(site.settings(node), new) }
}

#[test]
#[ignore = "slow"]
fn member_with_the_old_secret_is_reported_until_it_has_the_new_one() {
    simulate(async {
        let site = Site::new().await;
        let new = Secret::generate();
        let mut nodes = site.founded().await;
        nodes[2].shutdown().await.unwrap();
        for (at, node) in nodes[..2].iter_mut().enumerate() {
            restart(node, with_both(&site, at, &new)).await;
        }
        for (at, node) in nodes[..2].iter_mut().enumerate() {
            restart(node, with_secret(site.settings(at), &new)).await;
        }
        sleep(NOTICED_WITHIN).await;
        assert_eq!(mismatch(&nodes[0]), None, "silence is not a refusal");

        nodes[2] = site.open_ready(2).await;
        sleep(NOTICED_WITHIN).await;
        for (node, others) in nodes.iter().zip(["replica 3", "replica 3", "replica 1, replica 2"]) {
            let cause = mismatch(node).unwrap();
            assert!(cause.contains(&format!("that of {others}, so")), "{cause}");
        }

        restart(&mut nodes[2], with_both(&site, 2, &new)).await;
        sleep(NOTICED_WITHIN).await;
        assert_eq!(nodes.iter().find_map(mismatch), None);
    });
}

#[test]
#[ignore = "slow"]
fn rolling_change_of_the_secret_is_no_mismatch() {
    simulate(async {
        let site = Site::new().await;
        let new = Secret::generate();
        let mut nodes = site.founded().await;
        for at in [0, 1, 2] {
            restart(&mut nodes[at], with_both(&site, at, &new)).await;
            for _ in 0..10 {
                sleep(NOTICED_WITHIN / 10).await;
                assert_eq!(nodes.iter().find_map(mismatch), None);
            }
        }
    });
}
