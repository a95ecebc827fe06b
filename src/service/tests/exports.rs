//! An export has every acknowledged write, or fails.

use std::path::Path;

use super::support::nodes::{alone, copy};
use super::{Site, count, say, simulate, start_ready};
use crate::operations::admin::OfflineExport;
use crate::operations::backup::{Backup, BackupError, export_stopped};
use crate::service::restore;

/// Restores `file` on a node of its own, and returns how often `word` was said.
async fn count_in(site: &Site, file: &Path, word: &'static str) -> u64 {
    restore(&Backup::open(file).unwrap(), &site.dir(4), &site.addresses[4]).unwrap();
    count(&start_ready(site.listing(4, &[4])).await, word).await
}

#[test]
fn node_that_has_just_returned_exports_the_writes_that_it_missed() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        nodes[2].shutdown().await.unwrap();
        say(&nodes[0], "missed").await;

        let returned = site.open(2).await;
        let file = site.scratch.path().join("file");
        returned.node().unwrap().export(&file).await.unwrap();
        assert_eq!(count_in(&site, &file, "missed").await, 1);
    });
}

#[test]
fn node_without_a_quorum_is_exported_only_as_it_is() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        nodes[1].shutdown().await.unwrap();
        nodes[2].shutdown().await.unwrap();

        let node = nodes[0].node().unwrap();
        let file = site.scratch.path().join("file");
        let error = node.export(&file).await.unwrap_err();
        assert!(matches!(error, BackupError::Unconfirmed(_)), "{error}");

        node.export_as_is(&file).await.unwrap();
        assert_eq!(count_in(&site, &file, "first").await, 1);
    });
}

#[test]
fn stopped_voter_of_three_is_exported_only_as_it_is() {
    simulate(async {
        let site = Site::new().await;
        let nodes = site.founded().await;
        nodes[0].shutdown().await.unwrap();

        let log = site.dir(0).join("replica/data");
        let file = site.scratch.path().join("file");
        let error = export_stopped(&log, &file).unwrap_err();
        assert!(matches!(error, BackupError::MayBeBehind), "{error}");

        OfflineExport::select(&log, None).unwrap().write_as_is(&file).unwrap();
        assert_eq!(count_in(&site, &file, "first").await, 1);
    });
}

#[test]
fn only_voter_that_has_crashed_exports_its_last_write() {
    simulate(async {
        let site = Site::new().await;
        let node = alone(site.settings(0)).await;
        say(&node, "last").await;
        copy(&site, 0, 1);

        let file = site.scratch.path().join("file");
        export_stopped(site.dir(1).join("replica/data"), &file).unwrap();
        assert_eq!(count_in(&site, &file, "last").await, 1);
    });
}
