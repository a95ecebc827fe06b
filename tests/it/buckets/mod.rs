//! Backups to S3, against buckets that the tests play themselves.

mod https;
mod locked;

use paxos::Settings;

/// Checking the settings contacts nothing.
#[test]
fn invalid_backup_settings_are_refused_without_showing_the_key() {
    let valid = [
        ("PAXOS_DIR", "/var/lib/bank"),
        ("PAXOS_BACKUP_URL", "s3://backups"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:9"),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "hunter2"),
    ];
    let settings = Settings::default().with_vars(valid).unwrap();
    settings.check().unwrap();
    assert!(!format!("{settings:?}").contains("hunter2"));

    let keyless = Settings::default().with_vars(valid[..3].to_vec()).unwrap();
    assert!(keyless.check().unwrap_err().to_string().contains("needs a key"));

    for (name, value, expected) in [
        ("URL", "s3://id:hunter2@backups", "s3://BUCKET/PREFIX"),
        ("URL", "s3://backups/../a", "s3://BUCKET/PREFIX"),
        ("URL", "gs://backups", "s3://BUCKET/PREFIX"),
        ("URL", "backups/bank", "file:///DIRECTORY"),
        ("URL", "file://backups", "file:///DIRECTORY"),
        ("URL", "file:///mnt/${NAME}", "not expanded"),
        ("URL", "file:///var/lib/bank/backups", "outside the data directory"),
        ("ENDPOINT", "localhost:9", "backup.endpoint"),
        ("ENDPOINT", "http://id:hunter2@127.0.0.1:9", "backup.endpoint"),
        ("REGION", "eu west", "backup.region"),
        ("ACCESS_KEY_ID", "other", "needs a key"),
        ("ENCRYPTION", "yes", "backup.encryption"),
        ("KEEP", "0", "backup.keep"),
        ("INTERVAL", "0s", "backup.interval"),
    ] {
        let name = format!("PAXOS_BACKUP_{name}");
        let settings = Settings::default().with_vars(valid.into_iter().chain([(&*name, value)]));
        let error = settings.unwrap().check().unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{value}: {error}");
    }
}
