//! Checks a bucket's options, and builds its client.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use object_store::RetryConfig;
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use reqwest::Url;

use super::errors::describe;
use super::http::Http;
use super::trust::Trust;
use crate::operations::backup_store::BackupOptions;
use crate::operations::backup_store::credentials::AccessKey;
use crate::operations::backup_store::id::is_plain_name;

pub(super) struct Client {
    pub(super) s3: AmazonS3,
    pub(super) http: Http,
    pub(super) region: String,
}

/// Builds a client at its first use, and again when the key or the certificates may have changed.
pub(super) struct ClientCache {
    builder: AmazonS3Builder,
    /// `None` for the role of the instance, task or pod.
    key: Option<AccessKey>,
    is_https: bool,
    ca_file: Option<PathBuf>,
    client: Option<Arc<Client>>,
}

impl ClientCache {
    /// Checks the options. `object_store` panics on any that do not fit into a URL or a header.
    pub(super) fn new(bucket: &str, options: &BackupOptions) -> Result<Self, &'static str> {
        let key = AccessKey::of(options);
        let is_keyless = options.access_key_id.is_none() && options.secret_access_key.is_none();
        let mut builder = match &key {
            Some(key) => with_key(AmazonS3Builder::new(), key)?,
            // The environment describes the role of a task or a pod.
            None if is_keyless && options.instance_credentials => AmazonS3Builder::from_env(),
            None => {
                return Err("an s3:// URL needs a key: set PAXOS_BACKUP_ACCESS_KEY_ID and \
                            PAXOS_BACKUP_SECRET_ACCESS_KEY, or PAXOS_BACKUP_INSTANCE_CREDENTIALS=true");
            }
        };

        if let Some(region) = &options.region {
            if !is_plain_name(region) {
                return Err("backup.region must be a name such as eu-west-1");
            }
            builder = builder.with_region(region);
        }

        let endpoint = options.endpoint.as_deref().map(parse_endpoint).transpose()?;
        let is_https = endpoint.as_ref().is_none_or(|url| url.scheme() == "https");
        let builder = endpoint.into_iter().fold(builder, AmazonS3Builder::with_endpoint);
        let builder = with_encryption(builder, options)?
            .with_bucket_name(bucket)
            // Some services lack the call.
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { max_retries: 0, ..RetryConfig::default() });
        Ok(Self { builder, key, is_https, ca_file: options.ca_file.clone(), client: None })
    }

    /// Returns the client for the current key. Blocks on the disk.
    pub(super) fn current(&mut self) -> io::Result<Arc<Client>> {
        let previous_key = self.key.clone();
        self.key.iter_mut().for_each(AccessKey::reload);

        let client = match self.client.take() {
            Some(client) if self.key == previous_key && !client.http.has_failed() => client,
            Some(_) | None => Arc::new(self.build()?),
        };
        Ok(Arc::clone(self.client.insert(client)))
    }

    fn build(&self) -> io::Result<Client> {
        // A minimal image has no certificates, and needs none for HTTP.
        let trust = self.is_https.then(|| Trust::load(self.ca_file.as_deref())).transpose()?;
        let http = Http::new(trust)?;

        let builder = self.builder.clone();
        let builder = if let Some(key) = &self.key {
            with_key(builder, key).map_err(|why| io::Error::new(ErrorKind::InvalidInput, why))?
        } else {
            // The role's provider has a client of its own, which panics without a default for
            // cryptography. This fails if the application has chosen one.
            let _installed = rustls::crypto::ring::default_provider().install_default();
            let with_role = builder.clone().build().map_err(describe)?;
            builder.with_credentials(Arc::clone(with_role.credentials()))
        };

        let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
        let s3 = builder.with_http_connector(http.clone()).build().map_err(describe)?;
        Ok(Client { s3, http, region: region.unwrap_or_else(|| "us-east-1".to_owned()) })
    }
}

fn with_key(builder: AmazonS3Builder, key: &AccessKey) -> Result<AmazonS3Builder, &'static str> {
    let id = &key.id.text;
    let token = key.token.as_ref().map(|token| &token.text);
    if !token.into_iter().chain([id]).all(|text| text.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err("backup.access_key_id and backup.session_token must be ASCII without spaces");
    }

    let builder = builder.with_access_key_id(id).with_secret_access_key(&key.secret.text);
    Ok(token.into_iter().fold(builder, AmazonS3Builder::with_token))
}

fn parse_endpoint(endpoint: &str) -> Result<Url, &'static str> {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":/._-[]".contains(&byte);
    let url = Url::parse(endpoint).ok().filter(|_| endpoint.bytes().all(is_plain));
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or("backup.endpoint must be https://HOST:PORT or http://HOST:PORT")
}

fn with_encryption(
    builder: AmazonS3Builder,
    options: &BackupOptions,
) -> Result<AmazonS3Builder, &'static str> {
    match (options.encryption.as_deref(), &options.kms_key_id) {
        (None, None) => Ok(builder),
        (None | Some("aws:kms"), Some(key)) => Ok(builder.with_sse_kms_encryption(key)),
        (Some(kind @ ("AES256" | "aws:kms")), None) => {
            let key = "server_side_encryption".parse().expect("object_store documents this key");
            Ok(builder.with_config(key, kind))
        }
        _ => Err("backup.encryption must be AES256 or aws:kms, and only aws:kms takes a key"),
    }
}
