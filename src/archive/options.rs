//! The `backup` table of the settings.

use core::fmt;
use core::time::Duration;

/// The schedule of backups, and the access to their bucket.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct BackupOptions {
    /// The destination, as `file:///DIRECTORY` or `s3://BUCKET/PREFIX`. Default none: no schedule.
    pub url: Option<String>,
    /// The time from the end of one backup to the start of the next, or `None` for no schedule.
    /// Default one hour.
    pub interval: Option<Duration>,
    /// The number of this cluster's backups that the schedule keeps. Default 24.
    pub keep: usize,
    /// The address of an S3-compatible service, such as `https://minio:9000`. Default: Amazon S3.
    pub endpoint: Option<String>,
    /// The bucket's region. Default `us-east-1`.
    pub region: Option<String>,
    /// The id of the access key.
    pub access_key_id: Option<String>,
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
            endpoint: None,
            region: None,
            access_key_id: None,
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
pub struct SecretText(pub(super) String);

impl<T: AsRef<str>> From<T> for SecretText {
    fn from(text: T) -> Self {
        Self(text.as_ref().trim().to_owned())
    }
}

impl fmt::Debug for SecretText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("<hidden>")
    }
}
