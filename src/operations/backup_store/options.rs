//! The `backup` table of the settings.

use core::fmt;
use core::time::Duration;
use std::path::PathBuf;

/// The schedule of backups, and the access to their bucket.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// The destination, as `file:///DIRECTORY` or `s3://BUCKET/PREFIX`. Default none: no schedule.
    pub url: Option<String>,
    /// The time from the end of one backup to the start of the next, or `None` for no schedule.
    /// Default one hour.
    pub interval: Option<Duration>,
    /// The number of this cluster's newest backups that the schedule keeps. Default 24.
    pub keep: usize,
    /// It also keeps the last backup of this many days, in UTC. Days without one do not count.
    /// Default 0.
    pub keep_daily: usize,
    /// The same for weeks, which begin on Monday. Default 0.
    pub keep_weekly: usize,
    /// How often the schedule reads its newest backup back, or `None` for never. Default one day.
    pub verify_interval: Option<Duration>,
    /// How long a restore retries each request while the destination is unavailable. Default ten
    /// minutes.
    pub restore_retry: Duration,
    /// The address of an S3-compatible service, such as `https://minio:9000`. Default: Amazon S3.
    pub endpoint: Option<String>,
    /// Whether requests name the bucket in the host name instead of the path. Default false.
    pub virtual_hosted: bool,
    /// A PEM file of certificates to trust besides the system's: authorities, or the service's own.
    pub ca_file: Option<PathBuf>,
    /// The bucket's region. Default `us-east-1`.
    pub region: Option<String>,
    /// The id of the access key.
    pub access_key_id: Option<String>,
    /// A file whose contents replace `access_key_id` before each request.
    pub access_key_id_file: Option<PathBuf>,
    /// The secret of the access key.
    pub secret_access_key: Option<SecretText>,
    /// The token of a temporary access key.
    pub session_token: Option<SecretText>,
    /// Whether to use the role of the instance, task or pod if no key is set. This may contact the
    /// instance metadata service. Default false.
    pub instance_credentials: bool,
    /// Server-side encryption: `AES256` or `aws:kms`. Default: the bucket's own setting.
    pub encryption: Option<String>,
    /// The key for `aws:kms`. Default: the service's own.
    pub kms_key_id: Option<String>,
}

impl Default for BackupOptions {
    fn default() -> Self {
        Self {
            url: None,
            interval: Some(Duration::from_secs(3600)),
            keep: 24,
            keep_daily: 0,
            keep_weekly: 0,
            verify_interval: Some(Duration::from_hours(24)),
            restore_retry: Duration::from_secs(600),
            endpoint: None,
            virtual_hosted: false,
            ca_file: None,
            region: None,
            access_key_id: None,
            access_key_id_file: None,
            secret_access_key: None,
            session_token: None,
            instance_credentials: false,
            encryption: None,
            kms_key_id: None,
        }
    }
}

/// Text that `Debug` hides. Create it with `into`.
#[derive(Clone, Eq, PartialEq)]
#[doc(hidden)]
pub struct SecretText {
    pub(super) text: String,
    pub(super) file: Option<PathBuf>,
}

impl SecretText {
    /// Names a file whose contents replace the text before each request.
    #[must_use]
    pub(crate) fn reloaded_from(self, file: impl Into<PathBuf>) -> Self {
        Self { file: Some(file.into()), ..self }
    }
}

impl<T: AsRef<str>> From<T> for SecretText {
    fn from(text: T) -> Self {
        Self { text: text.as_ref().trim().to_owned(), file: None }
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}
