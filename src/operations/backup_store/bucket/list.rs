//! Lists a bucket's objects and unfinished uploads.
//!
//! `object_store` cannot list uploads, and fails a whole listing over one key that it finds invalid.

use core::time::Duration;
use std::io::{self, ErrorKind};

use object_store::aws::AwsAuthorizer;
use object_store::client::{HttpRequest, HttpRequestBody, HttpService as _};
use object_store::path::Path;
use object_store::signer::Signer as _;
use reqwest::Method;
use serde::Deserialize;

use super::client::Client;
use super::errors::describe;
use super::http::text_of;
use crate::operations::backup_store::backend::{Object, ObjectPage, PartialUpload};
use crate::operations::backup_store::id::backup_prefix;

/// The reply to either request.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Listing {
    contents: Vec<Entry>,
    next_continuation_token: String,
    upload: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Entry {
    key: String,
    size: u64,
    last_modified: String,
    upload_id: String,
}

pub(super) async fn objects(
    client: &Client,
    root: &str,
    prefix: &str,
    token: Option<String>,
) -> io::Result<ObjectPage> {
    let prefix = format!("{root}{prefix}");
    let mut query = vec![("list-type", "2"), ("prefix", &prefix)];
    query.extend(token.as_deref().map(|token| ("continuation-token", token)));
    let listing = request(client, &query, "ListBucket").await?;

    let mut objects = Vec::new();
    for entry in listing.contents.iter().filter(|entry| entry.key.starts_with(&prefix)) {
        let key = &entry.key[root.len()..];
        if backup_prefix(key).is_some() {
            let modified =
                humantime::parse_rfc3339(&entry.last_modified).map_err(io::Error::other)?;
            objects.push(Object { key: key.to_owned(), bytes: entry.size, modified });
        }
    }

    let next = Some(listing.next_continuation_token).filter(|token| !token.is_empty());
    Ok(ObjectPage { objects, next })
}

/// Lists the first page, of up to 1,000 uploads. Aborting those brings the next ones into view.
pub(super) async fn uploads(client: &Client, root: &str) -> io::Result<Vec<PartialUpload>> {
    const RESULT: &str = "ListMultipartUploads";
    let mut listing = request(client, &[("uploads", ""), ("prefix", root)], RESULT).await?;
    // MinIO takes a prefix for a whole key.
    if listing.upload.is_empty() && !root.is_empty() {
        listing = request(client, &[("uploads", "")], RESULT).await?;
    }

    let own = listing.upload.into_iter().filter_map(|entry| {
        Some(PartialUpload { key: entry.key.strip_prefix(root)?.to_owned(), id: entry.upload_id })
    });
    Ok(own.collect())
}

/// Makes a request whose reply has an element that starts with `result`.
async fn request(client: &Client, query: &[(&str, &str)], result: &str) -> io::Result<Listing> {
    // Only a signed URL reveals the bucket's address.
    let signed = client.s3.signed_url(Method::GET, &Path::default(), Duration::from_secs(1)).await;
    let mut url = signed.map_err(describe)?;
    let path = url.path().trim_end_matches('/').to_owned();
    url.set_path(&path);
    url.query_pairs_mut().clear().extend_pairs(query);

    let mut request = HttpRequest::new(HttpRequestBody::empty());
    *request.uri_mut() = url.as_str().replace('+', "%20").parse().map_err(io::Error::other)?;
    let credential = client.s3.credentials().get_credential().await.map_err(describe)?;
    let signed =
        AwsAuthorizer::new(&credential, "s3", &client.region).try_authorize(&mut request, None);
    signed.map_err(describe)?;

    let text = text_of(client.http.call(request).await.map_err(describe)?).await?;
    if !text.contains(result) {
        let reason = "the reply is not S3's (check `backup.endpoint`)";
        return Err(io::Error::new(ErrorKind::InvalidData, reason));
    }
    quick_xml::de::from_str(&text).map_err(describe)
}
