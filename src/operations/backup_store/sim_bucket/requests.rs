//! Answers the requests of one client of a simulated bucket.

use core::ops::Range;
use core::time::Duration;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::contents::Contents;
use super::{BucketRequest, FaultEffect, SimBucket};
use crate::operations::backup_store::backend::{Backend, Object, ObjectPage, Part, PartialUpload};
use crate::operations::backup_store::credentials::AccessKey;

/// The time that a request takes to arrive, and a reply to return.
const LATENCY: Duration = Duration::from_millis(2);
/// These are small, so that even a small backup takes several pages, parts and reads.
const PAGE_OBJECTS: usize = 16;
const PART_BYTES_MIN: usize = 64;
const READ_BYTES_MAX: usize = 4096;

pub(super) struct Client {
    pub(super) bucket: SimBucket,
    /// Empty, or ends in `/`.
    pub(super) root: String,
    pub(super) key: Option<AccessKey>,
}

impl Client {
    /// Calls `execute` with the whole key, unless a fault prevents that.
    async fn request<T>(
        &self,
        request: BucketRequest,
        key: &str,
        execute: impl FnOnce(&mut Contents, String) -> io::Result<T>,
    ) -> io::Result<T> {
        let key = format!("{}{key}", self.root);
        let secret = self.key.clone().map(|mut access_key| {
            access_key.reload();
            access_key.secret.text
        });
        sleep(LATENCY).await;

        let result = match self.bucket.fault_for(request, &key, secret.as_deref()) {
            None => execute(&mut self.bucket.state().contents, key),
            Some(FaultEffect::Fail) => Err(io::Error::new(ErrorKind::ResourceBusy, "SlowDown")),
            Some(FaultEffect::Refuse) => {
                Err(io::Error::new(ErrorKind::PermissionDenied, "AccessDenied"))
            }
            Some(FaultEffect::Hang) => core::future::pending().await,
            Some(FaultEffect::LoseReply) => {
                let _lost = execute(&mut self.bucket.state().contents, key);
                Err(ErrorKind::ConnectionReset.into())
            }
        };
        sleep(LATENCY).await;
        result
    }
}

#[async_trait]
impl Backend for Client {
    fn runtime(&self) -> io::Result<Handle> {
        Handle::try_current().map_err(io::Error::other)
    }

    fn part_bytes(&self, bytes_hint: u64) -> usize {
        match bytes_hint {
            0 => READ_BYTES_MAX,
            bytes => (bytes as usize / 2).max(PART_BYTES_MIN),
        }
    }

    async fn list(&self, prefix: &str, token: Option<String>) -> io::Result<ObjectPage> {
        self.request(BucketRequest::List, prefix, |contents, prefix| {
            let rest = contents.objects.range(token.unwrap_or_else(|| prefix.clone())..);
            let mut matching = rest.take_while(|(key, _)| key.starts_with(&prefix));
            let page = matching.by_ref().take(PAGE_OBJECTS).map(|(key, object)| Object {
                key: key[self.root.len()..].to_owned(),
                bytes: object.bytes.len() as u64,
                modified: object.modified,
            });
            Ok(ObjectPage {
                objects: page.collect(),
                next: matching.next().map(|(key, _)| key.clone()),
            })
        })
        .await
    }

    async fn size(&self, key: &str) -> io::Result<u64> {
        self.request(BucketRequest::Size, key, |contents, key| {
            Ok(contents.object(&key)?.len() as u64)
        })
        .await
    }

    async fn read(&self, key: &str, range: Range<u64>) -> io::Result<Bytes> {
        self.request(BucketRequest::Read, key, |contents, key| {
            let object = contents.object(&key)?;
            let wanted = object.get(range.start as usize..range.end as usize);
            let wanted = wanted.ok_or(ErrorKind::UnexpectedEof)?;
            Ok(object.slice_ref(&wanted[..wanted.len().min(READ_BYTES_MAX)]))
        })
        .await
    }

    async fn put(&self, key: &str, bytes: Bytes) -> io::Result<()> {
        self.request(BucketRequest::Put, key, |contents, key| {
            contents.admit(&key, bytes.len())?;
            contents.store(&key, bytes, self.bucket.now());
            Ok(())
        })
        .await
    }

    async fn delete(&self, key: &str) -> io::Result<()> {
        self.request(BucketRequest::Delete, key, |contents, key| {
            contents.delete(&key);
            Ok(())
        })
        .await
    }

    async fn start_upload(&self, key: &str) -> io::Result<String> {
        self.request(BucketRequest::StartUpload, key, |contents, key| {
            contents.admit(&key, 0)?;
            contents.uploads_started += 1;

            let id = contents.uploads_started.to_string();
            contents.uploads.insert(PartialUpload { key, id: id.clone() }, BTreeMap::new());
            Ok(id)
        })
        .await
    }

    async fn put_part(&self, key: &str, id: &str, part: Part) -> io::Result<String> {
        self.request(BucketRequest::PutPart, key, |contents, key| {
            contents.admit(&key, part.bytes.len())?;
            let parts = contents.uploads.get_mut(&PartialUpload { key, id: id.to_owned() });
            parts.ok_or(ErrorKind::NotFound)?.insert(part.index, part.bytes);
            Ok(String::new())
        })
        .await
    }

    async fn finish_upload(&self, key: &str, id: &str, _: Vec<String>) -> io::Result<()> {
        self.request(BucketRequest::FinishUpload, key, |contents, key| {
            let upload = PartialUpload { key, id: id.to_owned() };
            let parts = contents.uploads.remove(&upload).ok_or(ErrorKind::NotFound)?;
            contents.store(&upload.key, parts.into_values().flatten().collect(), self.bucket.now());
            Ok(())
        })
        .await
    }

    async fn abort_upload(&self, key: &str, id: &str) -> io::Result<()> {
        self.request(BucketRequest::AbortUpload, key, |contents, key| {
            let upload = PartialUpload { key, id: id.to_owned() };
            Ok(contents.uploads.remove(&upload).map(drop).ok_or(ErrorKind::NotFound)?)
        })
        .await
    }

    async fn list_uploads(&self) -> io::Result<Vec<PartialUpload>> {
        self.request(BucketRequest::ListUploads, "", |contents, root| {
            let own = contents.uploads.keys().filter_map(|PartialUpload { key, id }| {
                Some(PartialUpload { key: key.strip_prefix(&root)?.to_owned(), id: id.clone() })
            });
            Ok(own.collect())
        })
        .await
    }
}
