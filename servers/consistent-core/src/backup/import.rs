//! `consistent-core import`: copies the current keys and leases of a running etcd.
//!
//! All keys are read at one revision. The copy starts at the next one, so that a watch of any
//! revision that etcd wrote ends as compacted. The source is only read.
//!
//! No member is created if a client writes during the copy, or if etcd enforces users and roles.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use etcd_api::messages::{
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse,
};
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use http::uri::PathAndQuery;
use paxos::process::tls::Pem;
use prost::Message;
use tonic::client::Grpc;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;

use crate::backup::restore::Target;
use crate::config::url::{List, Url};
use crate::store::Store;
use crate::store::entry::{KeyValue, LeaseId, Revision};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const CALL_TIMEOUT: Duration = Duration::from_secs(120);
/// Keys per request. With etcd's largest values, a page is still below gRPC's limit of 2 GiB.
const PAGE_KEYS: i64 = 1000;
const LEASES_IN_FLIGHT: usize = 32;
/// Attempts to copy everything before the source compacts the chosen revision.
const ATTEMPTS: usize = 3;
/// The TTL, in seconds, of a lease that ended during the copy. Its keys expire soon after the start.
const ENDED_TTL: i64 = 2;

/// The etcd to copy. The flags are those of `etcdctl`.
#[derive(Args, Clone, Debug, Eq, PartialEq)]
pub(crate) struct Source {
    /// etcd's client URLs. The first one that answers is used
    #[arg(long, value_name = "URLS")]
    endpoints: List<String>,
    /// The authority of etcd's certificate
    #[arg(long, value_name = "PEM")]
    cacert: Option<PathBuf>,
    /// A client certificate
    #[arg(long, value_name = "PEM", requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "PEM", requires = "cert")]
    key: Option<PathBuf>,
}

/// Creates the first member of a new cluster from a running etcd.
pub(crate) async fn import(source: &Source, target: &Target) -> Result<(), String> {
    target.check()?;
    let (url, etcd, has_authentication) = source.connect().await?;
    if has_authentication {
        return Err(format!(
            "{url} has authentication enabled, but this store has no users or roles, so every \
             client could read and write all keys. If client certificates are enough for you, run \
             `etcdctl auth disable`, and import again"
        ));
    }

    let order = target.record_order()?;
    let failed = |status: Status| format!("cannot copy from {url}: {}", reason(&status));
    let mut attempts = 1..=ATTEMPTS;
    let (copied, store) = loop {
        let is_last = attempts.next() == Some(ATTEMPTS);
        match etcd.copy().await {
            Err(status) if status.code() == Code::OutOfRange && !is_last => {}
            copied => break copied.map_err(failed)?,
        }
    };

    let leases: Vec<_> = store.entries().map(|entry| entry.lease).collect();
    let confirm = async {
        if etcd.was_written_since(copied, &leases).await.map_err(failed)? {
            return Err(format!(
                "{url} took writes during the copy, so no member was created. Stop all of etcd's \
                 clients, and import again"
            ));
        }
        Ok(())
    };
    Box::pin(target.create(store, order, confirm)).await
}

/// Returns the innermost cause, since tonic's own messages say only "transport error".
fn root_cause(error: &dyn Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

fn reason(status: &Status) -> String {
    status.source().map_or_else(|| status.message().escape_debug().to_string(), root_cause)
}

impl Source {
    /// Returns the first endpoint that answers, and whether it has authentication enabled.
    async fn connect(&self) -> Result<(Url, Etcd, bool), String> {
        let mut failures = Vec::new();
        for text in &self.endpoints.0 {
            let scheme = if self.cacert.is_some() { "https" } else { "http" };
            let url: Url = if text.contains("://") {
                text.parse()
            } else {
                format!("{scheme}://{text}").parse()
            }?;

            let connected = self.endpoint(&url)?.connect().await.map(Etcd);
            let answered = match connected {
                Ok(etcd) => etcd
                    .has_authentication()
                    .await
                    .map(|has| (etcd, has))
                    .map_err(|status| reason(&status)),
                Err(error) => Err(root_cause(&error)),
            };
            match answered {
                Ok((etcd, has_authentication)) => return Ok((url, etcd, has_authentication)),
                Err(why) => failures.push(format!("{url}: {why}")),
            }
        }

        let failures = failures.join("; ");
        Err(format!(
            "cannot read etcd at {failures}; check --endpoints, --cacert, --cert and --key"
        ))
    }

    fn endpoint(&self, url: &Url) -> Result<Endpoint, String> {
        let endpoint =
            Endpoint::from_shared(url.to_string()).map_err(|error| root_cause(&error))?;
        let endpoint = endpoint.connect_timeout(CONNECT_TIMEOUT).timeout(CALL_TIMEOUT);
        if !url.is_https {
            return Ok(endpoint);
        }

        let authority = self.cacert.as_ref().ok_or(format!("{url} needs --cacert"))?;
        let (host, _) = url.address.rsplit_once(':').expect("an address has a port");
        let mut config = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(Pem::File(authority.into()).read()?))
            .domain_name(host.trim_matches(['[', ']']))
            .timeout(CONNECT_TIMEOUT);
        if let Some((cert, key)) = self.cert.as_ref().zip(self.key.as_ref()) {
            let cert = Pem::File(cert.into()).read()?;
            let key = Pem::File(key.into()).read()?;
            config = config.identity(Identity::from_pem(cert, key));
        }

        let unusable = |why| format!("cannot use --cacert, --cert and --key: {why}");
        endpoint.tls_config(config).map_err(|error| unusable(root_cause(&error)))
    }
}

struct Etcd(Channel);

impl Etcd {
    async fn call<A, B>(&self, method: &'static str, request: A) -> Result<B, Status>
    where
        A: Message + 'static,
        B: Message + Default + 'static,
    {
        let mut grpc = Grpc::new(self.0.clone()).max_decoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|error| Status::unavailable(root_cause(&error)))?;
        let path = PathAndQuery::from_static(method);
        let codec = ProstCodec::<A, B>::default();
        Ok(grpc.unary(Request::new(request), path, codec).await?.into_inner())
    }

    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Status> {
        self.call("/etcdserverpb.KV/Range", request).await
    }

    async fn revision(&self) -> Result<i64, Status> {
        let request = RangeRequest { key: "\0".into(), count_only: true, ..Default::default() };
        let header = self.range(request).await?.header;
        Ok(header.ok_or_else(|| Status::internal("a response has no header"))?.revision)
    }

    /// Asks for a token without a name, because etcd 3.4 has no `AuthStatus`.
    async fn has_authentication(&self) -> Result<bool, Status> {
        match self.call::<(), ()>("/etcdserverpb.Auth/Authenticate", ()).await {
            Err(status) if status.message().ends_with("authentication is not enabled") => Ok(false),
            Err(status) if status.code() != Code::InvalidArgument => Err(status),
            Ok(()) | Err(_) => Ok(true),
        }
    }

    /// Returns whether the keys differ from those at the revision `copied`, whose leases are given.
    /// The end of a lease does not count: that needs no client, and happens in the copy too.
    async fn was_written_since(&self, copied: i64, leases: &[LeaseId]) -> Result<bool, Status> {
        let revision = self.revision().await?;
        if revision == copied {
            return Ok(false);
        }

        let entries = self.entries(revision).await?;
        let live = self.lease_ids().await?;
        let lasts = |id: &LeaseId| *id == LeaseId::NONE || live.contains(id);
        let before = leases.iter().filter(|id| lasts(id)).count();
        let after = entries.iter().filter(|entry| lasts(&entry.lease)).count();
        Ok(before != after || entries.iter().any(|entry| entry.modified.0 > copied))
    }

    async fn lease_ids(&self) -> Result<BTreeSet<LeaseId>, Status> {
        let listed: LeaseLeasesResponse =
            self.call("/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest {}).await?;
        Ok(listed.leases.iter().map(|lease| LeaseId(lease.id)).collect())
    }

    /// Returns the revision that was read, and the new store.
    async fn copy(&self) -> Result<(i64, Store), Status> {
        let revision = self.revision().await?;
        let entries = self.entries(revision).await?;
        let mut ids = self.lease_ids().await?;
        ids.extend(entries.iter().map(|entry| entry.lease).filter(|id| *id != LeaseId::NONE));
        let leases = stream::iter(ids).map(|id| self.lease(id)).buffered(LEASES_IN_FLIGHT);
        let leases: Vec<_> = leases.try_collect().await?;
        let store = Store::imported(Revision(revision).next(), leases, entries);
        Ok((revision, store.map_err(Status::internal)?))
    }

    async fn entries(&self, revision: i64) -> Result<Vec<KeyValue>, Status> {
        let mut entries = Vec::new();
        let mut key = Bytes::from_static(b"\0");
        loop {
            let range_end = Bytes::from_static(b"\0");
            let limit = PAGE_KEYS;
            let request = RangeRequest { key, range_end, limit, revision, ..Default::default() };
            let page = self.range(request).await?;
            let next =
                page.kvs.last().filter(|_| page.more).map(|kv| [&kv.key[..], b"\0"].concat());

            entries.extend(page.kvs.into_iter().map(|kv| KeyValue {
                key: kv.key,
                value: kv.value,
                created: Revision(kv.create_revision),
                modified: Revision(kv.mod_revision),
                version: kv.version,
                lease: LeaseId(kv.lease),
            }));

            let Some(next) = next else { return Ok(entries) };
            key = next.into();
        }
    }

    /// Returns a lease with the TTL that it was granted.
    async fn lease(&self, id: LeaseId) -> Result<(LeaseId, i64), Status> {
        let request = LeaseTimeToLiveRequest { id: id.0, keys: false };
        let lease: LeaseTimeToLiveResponse =
            self.call("/etcdserverpb.Lease/LeaseTimeToLive", request).await?;
        Ok((id, if lease.ttl < 0 { ENDED_TTL } else { lease.granted_ttl }))
    }
}
