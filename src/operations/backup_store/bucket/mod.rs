//! Objects in an S3-compatible bucket.

mod client;
mod errors;
mod http;
mod list;
mod role;
mod trust;

use core::ops::Range;
use core::time::Duration;
use std::io::{self, ErrorKind};
use std::sync::Arc;

use async_trait::async_trait;
use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::path::Path;
use object_store::{GetOptions, ObjectStore as _, ObjectStoreExt as _};
use parking_lot::Mutex;
use tokio::time::timeout;

use self::client::{Client, ClientCache};
use self::errors::describe;
use super::BackupOptions;
use super::backend::{Backend, ObjectPage, Part, PartialUpload, offload};
use super::id::is_plain_name;

/// S3's limit.
const PARTS_MAX: usize = 10_000;
const PART_BYTES_MIN: usize = 8 << 20;
/// The time for the head of a read's reply, and again for its data. The next read asks for the rest.
const READ_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct Bucket {
    clients: Arc<Mutex<ClientCache>>,
    /// Empty, or ends in `/`.
    root: String,
}

impl Bucket {
    /// Checks `BUCKET/PREFIX` and the options.
    pub(super) fn new(location: &str, options: &BackupOptions) -> Result<Self, &'static str> {
        let (name, prefix) = location.split_once('/').unwrap_or((location, ""));
        let prefix = Path::parse(prefix).ok().filter(|_| is_plain_name(name));
        let prefix = prefix.ok_or("the backup URL must have the form s3://BUCKET/PREFIX")?;
        let root = if prefix.as_ref().is_empty() { String::new() } else { format!("{prefix}/") };

        Ok(Self { clients: Arc::new(Mutex::new(ClientCache::new(name, options)?)), root })
    }

    async fn client(&self) -> io::Result<Arc<Client>> {
        let clients = Arc::clone(&self.clients);
        offload(move || clients.lock().current()).await
    }

    async fn client_for(&self, body: Bytes) -> io::Result<AmazonS3> {
        let client = self.client().await?;
        offload(move || client.for_body(&body)).await
    }

    fn path(&self, key: &str) -> io::Result<Path> {
        Path::parse(format!("{}{key}", self.root)).map_err(io::Error::other)
    }
}

#[async_trait]
impl Backend for Bucket {
    /// Some services need equal parts. These leave room for twice the expected size.
    fn part_bytes(&self, bytes_hint: u64) -> usize {
        match bytes_hint {
            0 => 2 * PART_BYTES_MIN,
            bytes => (bytes as usize / (PARTS_MAX / 2)).max(PART_BYTES_MIN),
        }
    }

    async fn list(&self, prefix: &str, token: Option<String>) -> io::Result<ObjectPage> {
        list::objects(&*self.client().await?, &self.root, prefix, token).await
    }

    async fn size(&self, key: &str) -> io::Result<u64> {
        Ok(self.client().await?.s3.head(&self.path(key)?).await.map_err(describe)?.size)
    }

    async fn read(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        let client = self.client().await?;
        let wanted = (range.end - range.start) as usize;
        let options = GetOptions { range: Some(range.into()), ..GetOptions::default() };
        let reply = timeout(READ_TIMEOUT, client.s3.get_opts(&self.path(key)?, options)).await?;
        let mut pieces = reply.map_err(describe)?.into_stream();

        let mut bytes = BytesMut::with_capacity(wanted);
        let receiving = async {
            while let Some(Ok(piece)) = pieces.next().await
                && bytes.len() + piece.len() <= wanted
            {
                bytes.extend_from_slice(&piece);
            }
        };
        let _ended = timeout(READ_TIMEOUT, receiving).await;

        if bytes.is_empty() {
            return Err(io::Error::new(ErrorKind::ConnectionAborted, "the reply brought no data"));
        }
        Ok(bytes.freeze())
    }

    async fn put(&self, key: &str, bytes: Bytes) -> io::Result<()> {
        let s3 = self.client_for(bytes.clone()).await?;
        s3.put(&self.path(key)?, bytes.into()).await.map(drop).map_err(describe)
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        self.client().await?.s3.delete(&self.path(key)?).await.map_err(describe)
    }

    async fn start_upload(&self, key: &str) -> io::Result<String> {
        self.client().await?.s3.create_multipart(&self.path(key)?).await.map_err(describe)
    }

    async fn put_part(&self, key: &str, id: &str, part: Part) -> io::Result<String> {
        if part.index == PARTS_MAX {
            let limit = PARTS_MAX * part.full_bytes;
            return Err(io::Error::other(format!("the file exceeds {limit} bytes")));
        }

        let s3 = self.client_for(part.bytes.clone()).await?;
        let path = self.path(key)?;
        let stored = s3.put_part(&path, &id.to_owned(), part.index, part.bytes.into()).await;
        Ok(stored.map_err(describe)?.content_id)
    }

    async fn finish_upload(&self, key: &str, id: &str, tags: Vec<String>) -> io::Result<()> {
        let client = self.client().await?;
        let parts = tags.into_iter().map(|content_id| PartId { content_id }).collect();
        let finished = client.s3.complete_multipart(&self.path(key)?, &id.to_owned(), parts).await;
        finished.map(drop).map_err(describe)
    }

    async fn abort_upload(&self, key: &str, id: &str) -> io::Result<()> {
        let client = self.client().await?;
        client.s3.abort_multipart(&self.path(key)?, &id.to_owned()).await.map_err(describe)
    }

    async fn list_uploads(&self) -> io::Result<Vec<PartialUpload>> {
        list::uploads(&*self.client().await?, &self.root).await
    }
}
