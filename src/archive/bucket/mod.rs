//! Objects in an S3-compatible bucket.

use core::error::Error;
use core::ops::Range;
use core::time::Duration;
use std::sync::OnceLock;
use std::{io, mem};

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt as _;
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path;
use object_store::{
    ClientOptions, MultipartId, ObjectStore as _, ObjectStoreExt as _, PutPayload, RetryConfig,
};
use reqwest::Url;
use tokio::time::timeout;

use super::BackupOptions;
use super::backend::{Backend, Object, Writer, add_object, runtime};
use super::id::is_plain_name;

/// S3's limit.
const PARTS_MAX: usize = 10_000;
const PART_BYTES_MIN: usize = 8 << 20;
/// The time limits, retries included, of a request without and with a file's data.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const DATA_TIMEOUT: Duration = Duration::from_secs(300);
const RETRIES_MAX: usize = 6;
/// The most characters of an error, which may quote the server.
const ERROR_CHARS_MAX: usize = 700;

pub(super) struct Bucket {
    builder: AmazonS3Builder,
    /// Built at its first use, because that reads the system's certificates.
    client: OnceLock<AmazonS3>,
    /// Empty, or ends in `/`.
    root: String,
}

impl Bucket {
    /// Checks `BUCKET/PREFIX` and the options. `object_store` panics on any that do not fit into a
    /// URL or a header.
    pub(super) fn new(location: &str, options: &BackupOptions) -> Result<Self, &'static str> {
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let prefix = Path::parse(prefix).ok().filter(|_| is_plain_name(name));
        let prefix = prefix.ok_or("the backup URL must have the form s3://BUCKET/PREFIX")?;
        let root = if prefix.as_ref().is_empty() { String::new() } else { format!("{prefix}/") };

        let builder = with_endpoint(with_credentials(options)?, options)?;
        let builder = with_encryption(builder, options)?
            .with_bucket_name(name)
            // Some services lack the call.
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig { max_retries: RETRIES_MAX, ..RetryConfig::default() });
        Ok(Self { builder, client: OnceLock::new(), root })
    }

    fn client(&self) -> io::Result<&AmazonS3> {
        if let Some(client) = self.client.get() {
            return Ok(client);
        }

        // reqwest panics without a provider. This fails if the application has chosen one.
        let _installed = rustls::crypto::ring::default_provider().install_default();
        let client = self.builder.clone().build().map_err(|error| describe(&error))?;
        Ok(self.client.get_or_init(|| client))
    }

    fn path(&self, key: &str) -> io::Result<Path> {
        Path::parse(format!("{}{key}", self.root)).map_err(io::Error::other)
    }
}

fn with_credentials(options: &BackupOptions) -> Result<AmazonS3Builder, &'static str> {
    let (id, secret) = match (&options.access_key_id, &options.secret_access_key) {
        (Some(id), Some(secret)) => (id, &secret.0),
        // The environment describes the role of a task or a pod.
        (None, None) if options.instance_credentials => return Ok(AmazonS3Builder::from_env()),
        _ => {
            return Err("an s3:// URL needs a key: set PAXOS_BACKUP_ACCESS_KEY_ID and \
                        PAXOS_BACKUP_SECRET_ACCESS_KEY, or PAXOS_BACKUP_INSTANCE_CREDENTIALS=true");
        }
    };

    let token = options.session_token.as_ref().map(|token| &token.0);
    if !token.into_iter().chain([id]).all(|text| text.bytes().all(|byte| byte.is_ascii_graphic())) {
        return Err("backup.access_key_id and backup.session_token must be ASCII without spaces");
    }

    let builder = AmazonS3Builder::new().with_access_key_id(id).with_secret_access_key(secret);
    Ok(token.into_iter().fold(builder, AmazonS3Builder::with_token))
}

fn with_endpoint(
    mut builder: AmazonS3Builder,
    options: &BackupOptions,
) -> Result<AmazonS3Builder, &'static str> {
    if let Some(region) = &options.region {
        if !is_plain_name(region) {
            return Err("backup.region must be a name such as eu-west-1");
        }
        builder = builder.with_region(region);
    }

    let mut client = ClientOptions::new().with_timeout(DATA_TIMEOUT / 2);
    if let Some(endpoint) = &options.endpoint {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":/._-[]".contains(&byte);
        let url = Url::parse(endpoint).ok().filter(|_| endpoint.bytes().all(is_plain));
        let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
        let url = url.ok_or("backup.endpoint must be https://HOST:PORT or http://HOST:PORT")?;

        // A minimal image has no certificates, and needs none for HTTP.
        let is_http = url.scheme() == "http";
        let needs_certificates = !is_http || options.instance_credentials;
        client = client.with_allow_http(is_http).with_no_system_certificates(!needs_certificates);
        builder = builder.with_endpoint(url);
    }
    Ok(builder.with_client_options(client))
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

impl Backend for Bucket {
    fn create(&self, key: &str, bytes_hint: u64) -> io::Result<Box<dyn Writer>> {
        // Some services need equal parts. These leave room for twice the expected size.
        let part_bytes = match bytes_hint {
            0 => 2 * PART_BYTES_MIN,
            bytes => (bytes as usize / (PARTS_MAX / 2)).max(PART_BYTES_MIN),
        };

        Ok(Box::new(PartWriter {
            client: self.client()?.clone(),
            path: self.path(key)?,
            part_bytes,
            pending: BytesMut::with_capacity(part_bytes),
            upload: None,
            parts: Vec::new(),
        }))
    }

    fn size(&self, key: &str) -> io::Result<u64> {
        Ok(request(REQUEST_TIMEOUT, self.client()?.head(&self.path(key)?))?.size)
    }

    fn read(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        request(DATA_TIMEOUT, self.client()?.get_range(&self.path(key)?, range))
    }

    fn list(&self, prefix: &str) -> io::Result<Vec<Object>> {
        let mut listing = self.client()?.list(Some(&self.path(prefix)?));
        let mut objects = Vec::new();
        while let Some(meta) = request(REQUEST_TIMEOUT, listing.try_next())? {
            let Some(key) = meta.location.as_ref().strip_prefix(&self.root) else { continue };
            let modified = meta.last_modified.into();
            add_object(&mut objects, Object { key: key.to_owned(), bytes: meta.size, modified })?;
        }
        Ok(objects)
    }

    fn delete(&self, key: &str) -> io::Result<()> {
        match request(REQUEST_TIMEOUT, self.client()?.delete(&self.path(key)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }
}

/// Sends one part at a time. An object of a single part takes a single request.
struct PartWriter {
    client: AmazonS3,
    path: Path,
    part_bytes: usize,
    /// The next part. All parts reuse its allocation.
    pending: BytesMut,
    /// Set from the first part until the upload is complete.
    upload: Option<MultipartId>,
    parts: Vec<PartId>,
}

impl PartWriter {
    fn take_pending(&mut self) -> PutPayload {
        self.pending.split().freeze().into()
    }

    fn send_part(&mut self) -> io::Result<MultipartId> {
        if self.parts.len() == PARTS_MAX {
            let limit = PARTS_MAX * self.part_bytes;
            return Err(io::Error::other(format!("the file exceeds {limit} bytes")));
        }

        let upload = match self.upload.take() {
            Some(upload) => upload,
            None => request(REQUEST_TIMEOUT, self.client.create_multipart(&self.path))?,
        };
        self.upload = Some(upload.clone());

        let payload = self.take_pending();
        let sending = self.client.put_part(&self.path, &upload, self.parts.len(), payload);
        self.parts.push(request(DATA_TIMEOUT, sending)?);
        Ok(upload)
    }
}

impl Writer for PartWriter {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while !bytes.is_empty() {
            if self.pending.len() == self.part_bytes {
                self.send_part()?;
                self.pending.reserve(self.part_bytes);
            }

            let (piece, rest) =
                bytes.split_at(bytes.len().min(self.part_bytes - self.pending.len()));
            self.pending.extend_from_slice(piece);
            bytes = rest;
        }
        Ok(())
    }

    fn finish(mut self: Box<Self>) -> io::Result<()> {
        if self.upload.is_none() {
            let payload = self.take_pending();
            return request(DATA_TIMEOUT, self.client.put(&self.path, payload)).map(drop);
        }

        let upload = self.send_part()?;
        let parts = mem::take(&mut self.parts);
        request(DATA_TIMEOUT, self.client.complete_multipart(&self.path, &upload, parts))?;
        self.upload = None;
        Ok(())
    }
}

impl Drop for PartWriter {
    fn drop(&mut self) {
        if let Some(upload) = self.upload.take()
            && let Ok(runtime) = runtime()
        {
            let client = self.client.clone();
            let path = self.path.clone();
            runtime.spawn(async move { client.abort_multipart(&path, &upload).await });
        }
    }
}

fn request<T>(
    limit: Duration,
    work: impl Future<Output = object_store::Result<T>>,
) -> io::Result<T> {
    let result = runtime()?.block_on(async { timeout(limit, work).await });
    let result = result.map_err(|_| io::Error::other(format!("no answer within {limit:?}")))?;
    result.map_err(|error| describe(&error))
}

/// Returns an error on one line, with its innermost cause.
fn describe(error: &object_store::Error) -> io::Error {
    let mut text = error.to_string();
    let causes = core::iter::successors(error.source(), |cause| Error::source(*cause));
    if let Some(cause) =
        causes.last().map(ToString::to_string).filter(|cause| !text.contains(cause))
    {
        text = format!("{text}: {cause}");
    }

    // The rest of S3's answer may repeat the request, with its session token.
    let element = |name: &str| text.split_once(name)?.1.split('<').next();
    if let Some(code) = element("<Code>") {
        text = format!("{code}: {}", element("<Message>").unwrap_or_default());
    }

    let is_missing = matches!(error, object_store::Error::NotFound { .. });
    let kind = if is_missing { io::ErrorKind::NotFound } else { io::ErrorKind::Other };
    let text: String = text.chars().take(ERROR_CHARS_MAX).collect();
    io::Error::new(kind, text.replace(char::is_control, " "))
}
