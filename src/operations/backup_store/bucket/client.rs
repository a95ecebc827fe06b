//! Checks a bucket's options, and builds its client.

use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Arc;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use md5::{Digest as _, Md5};
use object_store::aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey};
use object_store::{ClientOptions, RetryConfig};
use reqwest::Url;
use reqwest::header::HeaderMap;

use super::errors::describe;
use super::http::Http;
use super::role::RoleConnector;
use super::trust::Trust;
use crate::operations::backup_store::BackupOptions;
use crate::operations::backup_store::credentials::AccessKey;
use crate::operations::backup_store::id::is_plain_name;

pub(super) struct Client {
    pub(super) s3: AmazonS3,
    pub(super) http: Http,
    pub(super) region: String,
    builder: AmazonS3Builder,
}

impl Client {
    /// Returns a client that signs and sends the checksum of `body`, without which a bucket with
    /// Object Lock refuses it. Every service knows `Content-MD5`, unlike the newer headers.
    pub(super) fn for_body(&self, body: &[u8]) -> io::Result<AmazonS3> {
        let checksum = BASE64_STANDARD.encode(Md5::digest(body));
        let mut headers = HeaderMap::new();
        headers.insert("content-md5", checksum.parse().expect("Base64 fits into a header"));

        let options = ClientOptions::new().with_default_headers(headers);
        self.builder.clone().with_client_options(options).build().map_err(describe)
    }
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
        if let Some(mut endpoint) = endpoint {
            if options.virtual_hosted {
                add_bucket_to_host(&mut endpoint, bucket)?;
            }
            // This key wins over both of the environment's variables.
            let text = endpoint.as_str().trim_end_matches('/');
            builder = builder.with_config(AmazonS3ConfigKey::S3Endpoint, text);
        }

        let builder = with_encryption(builder, options)?
            .with_bucket_name(bucket)
            .with_virtual_hosted_style_request(options.virtual_hosted)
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
            let with_role = builder.clone().with_http_connector(RoleConnector);
            let with_role = with_role.build().map_err(describe)?;
            builder.with_credentials(Arc::clone(with_role.credentials()))
        };

        let region = builder.get_config_value(&AmazonS3ConfigKey::Region);
        let region = region.unwrap_or_else(|| "us-east-1".to_owned());
        let builder = builder.with_http_connector(http.clone());
        Ok(Client { s3: builder.clone().build().map_err(describe)?, http, region, builder })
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

fn add_bucket_to_host(endpoint: &mut Url, bucket: &str) -> Result<(), &'static str> {
    const NEEDS_NAME: &str = "backup.virtual_hosted needs a host name in backup.endpoint";
    let domain = endpoint.domain().ok_or(NEEDS_NAME)?;
    let prefix = format!("{bucket}.");
    let host = format!("{prefix}{}", domain.strip_prefix(&prefix).unwrap_or(domain));
    endpoint.set_host(Some(&host)).map_err(|_| NEEDS_NAME)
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, reason = "a panic fails the test")]

    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn role_gets_its_key_without_a_process_wide_provider() {
        const KEY: &str = r#"{"AccessKeyId": "id", "SecretAccessKey": "secret", "Token": "token",
            "Expiration": "2100-01-01T00:00:00Z"}"#;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        std::thread::spawn(move || {
            for body in ["session", "role", KEY] {
                let (mut stream, _) = listener.accept().unwrap();
                let mut head = BufReader::new(&stream).lines();
                assert!(head.any(|line| line.unwrap().is_empty()));
                write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\n\r\n{body}").unwrap();
            }
        });

        // The environment is left out, because it may name a real service.
        let builder = AmazonS3Builder::new().with_bucket_name("shop").with_metadata_endpoint(url);
        let cache =
            ClientCache { builder, key: None, is_https: false, ca_file: None, client: None };
        let key = cache.build().unwrap().s3.credentials().get_credential().await.unwrap();

        assert_eq!(key.key_id, "id");
        assert!(rustls::crypto::CryptoProvider::get_default().is_none());
    }

    #[test]
    fn endpoint_names_the_bucket_once_and_wins_over_the_environment() {
        let endpoint_of = |endpoint: &str, virtual_hosted| {
            let options = BackupOptions {
                endpoint: Some(endpoint.to_owned()),
                virtual_hosted,
                instance_credentials: true,
                ..BackupOptions::default()
            };
            let cache = ClientCache::new("shop", &options)?;
            Ok(cache.builder.get_config_value(&AmazonS3ConfigKey::S3Endpoint).unwrap())
        };

        assert_eq!(endpoint_of("https://s3.test/", false), Ok("https://s3.test".to_owned()));
        for endpoint in ["https://s3.test:9", "https://shop.s3.test:9"] {
            assert_eq!(endpoint_of(endpoint, true), Ok("https://shop.s3.test:9".to_owned()));
        }
        let refused: Result<String, &str> = endpoint_of("http://127.0.0.1:9", true);
        assert!(refused.unwrap_err().contains("needs a host name"));
    }
}
