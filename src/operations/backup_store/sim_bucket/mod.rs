//! An object store in memory, with faults, for simulations and tests.

mod contents;
mod faults;
mod requests;

use core::cell::RefCell;
use core::fmt;
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::SystemTime;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use paxos_core::ids::ClusterId;
use paxos_core::sim::Rng;

use self::contents::{Contents, Deletion, StoredObject, parent};
use self::faults::pick;
pub use self::faults::{BucketFault, BucketRequest, FaultEffect};
use super::BackupOptions;
use super::backend::Backend;
use super::credentials::AccessKey;

/// What other programs put beside backups.
const FOREIGN_NAMES: [&str; 5] = ["notes.txt", "/notes.txt", "old/MANIFEST", "../up", "a\u{1}b/"];

thread_local! {
    /// Each thread runs its own simulation, so equal names on two threads are different buckets.
    static BUCKETS: RefCell<BTreeMap<String, Weak<Inner>>> = const { RefCell::new(BTreeMap::new()) };
}

/// A bucket in memory, which code on the thread that created it opens as `sim://NAME/PREFIX`.
///
/// Its requests take time on the caller's runtime, which may be paused. Clones share the bucket.
#[derive(Clone)]
#[doc(hidden)]
pub struct SimBucket(Arc<Inner>);

struct Inner {
    name: String,
    clock: Box<dyn Fn() -> SystemTime + Send + Sync>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    contents: Contents,
    /// Each with the time of its injection.
    faults: Vec<(BucketFault, SystemTime)>,
    required_secret: Option<String>,
}

pub(super) fn connect(
    location: &str,
    options: &BackupOptions,
) -> Result<Arc<dyn Backend>, &'static str> {
    let location = format!("{}/", location.trim_end_matches('/'));
    let (name, root) = location.split_once('/').expect("it ends in a slash");
    let inner = BUCKETS.with_borrow(|buckets| buckets.get(name)?.upgrade());
    let bucket = SimBucket(inner.ok_or("this thread has no `SimBucket` of that name")?);
    Ok(Arc::new(requests::Client { bucket, root: root.to_owned(), key: AccessKey::of(options) }))
}

impl SimBucket {
    /// Creates an empty bucket. `clock` dates its objects, and ends its faults.
    pub fn new(name: &str, clock: impl Fn() -> SystemTime + Send + Sync + 'static) -> Self {
        let inner = Arc::new(Inner {
            name: name.to_owned(),
            clock: Box::new(clock),
            state: Mutex::default(),
        });
        BUCKETS.with_borrow_mut(|buckets| {
            buckets.retain(|_, bucket| bucket.strong_count() > 0);
            buckets.insert(name.to_owned(), Arc::downgrade(&inner));
        });
        Self(inner)
    }

    /// Returns its URL, to which a prefix may be added.
    pub fn url(&self) -> String {
        format!("sim://{}", self.0.name)
    }

    /// Adds a fault. The earliest one that matches a request applies.
    pub fn inject(&self, fault: BucketFault) {
        let now = self.now();
        self.state().faults.push((fault, now));
    }

    /// Adds a fault of any kind, and describes it.
    pub(crate) fn inject_random(&self, rng: &mut Rng) -> String {
        match rng.below(8) {
            0 => {
                let capacity = self.state().contents.used_bytes() + rng.below(512);
                self.set_capacity(Some(capacity));
                format!("the bucket is full at {capacity} bytes")
            }
            1 => {
                self.require_key(Some("a secret that no client has"));
                "the bucket rejects the credentials".to_owned()
            }
            2 => {
                let newest = self.completed().pop().unwrap_or_default();
                let folder = *pick(rng, &[parent(&newest), parent(parent(&newest))]);
                let key = format!("{folder}{}", pick(rng, &FOREIGN_NAMES));
                self.put(&key, "foreign");
                format!("another program writes {key:?}")
            }
            _ => {
                let fault = BucketFault::random(rng, &self.keys());
                self.inject(fault.clone());
                format!("{fault:?}")
            }
        }
    }

    /// Refuses the writes that would take its objects and parts above this size.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state().contents.capacity = bytes;
    }

    /// Refuses the clients whose access key lacks this secret.
    pub(crate) fn require_key(&self, secret: Option<&str>) {
        self.state().required_secret = secret.map(str::to_owned);
    }

    /// Ends all faults, the limit on its size and the need for a key.
    pub fn heal(&self) {
        self.state().faults.clear();
        self.set_capacity(None);
        self.require_key(None);
    }

    /// Adds another program's object, or silently changes the bytes of an existing one.
    pub fn put(&self, key: &str, bytes: impl Into<Bytes>) {
        let foreign = StoredObject { bytes: Bytes::new(), modified: self.now(), is_foreign: true };
        self.state().contents.objects.entry(key.to_owned()).or_insert(foreign).bytes = bytes.into();
    }

    /// Returns an object's bytes.
    pub fn get(&self, key: &str) -> Option<Bytes> {
        self.state().contents.object(key).ok().cloned()
    }

    /// Returns the keys of all objects, in order.
    pub fn keys(&self) -> Vec<String> {
        self.state().contents.objects.keys().cloned().collect()
    }

    /// Returns the prefixes of the backups that have a manifest, in the order of their completion.
    pub fn backups(&self) -> Vec<String> {
        self.state().contents.backups().cloned().collect()
    }

    /// Like [`SimBucket::backups`], with those that have been deleted.
    pub fn completed(&self) -> Vec<String> {
        self.state().contents.completed.clone()
    }

    /// Returns the keys of the uploads that are neither finished nor aborted.
    pub fn partial_uploads(&self) -> Vec<String> {
        self.state().contents.uploads.keys().map(|upload| upload.key.clone()).collect()
    }

    /// Checks that no client has deleted a cluster's last complete backup, one that an operator
    /// took, or a foreign object.
    pub fn check_safety(&self) -> Result<(), String> {
        for Deletion { key, violation } in &self.state().contents.deletions {
            if let Some(violation) = violation {
                return Err(format!("{key} was deleted, although {violation}"));
            }
        }
        Ok(())
    }

    /// Checks that a cluster has 1 to `keep` backups beside each other, and no other files or uploads
    /// there. It looks at the destination of the newest, and ignores backups that began after that.
    /// Those that an operator took do not count, nor does the last before each raise of a level.
    pub(crate) fn check_tidy(&self, cluster: ClusterId, keep: usize) -> Result<(), String> {
        let contents = &self.state().contents;
        let own = contents.backups().filter(|folder| folder.contains(&cluster.to_string()));
        let newest = own.last().ok_or_else(|| format!("cluster {cluster} has no backup"))?;
        let home = parent(newest);

        let kept: Vec<_> = contents.backups().filter(|folder| parent(folder) == home).collect();
        let manifests = kept.iter().map(|folder| contents.manifest(folder).unwrap_or_default());
        let mut scheduled: Vec<_> = manifests.filter(|manifest| !manifest.is_manual).collect();
        // Two leaders may complete their backups out of order.
        scheduled
            .sort_by_key(|manifest| manifest.position.as_ref().map(|at| (at.slot, at.sequence)));
        let before_raise = scheduled
            .windows(2)
            .filter(|pair| pair[0].known_levels().is_below(&pair[1].known_levels()));
        let count = scheduled.len() - before_raise.count();
        if count > keep {
            return Err(format!("{home} holds {count} backups instead of {keep}"));
        }

        let files = contents.objects.iter().filter(|(key, object)| {
            !object.is_foreign && kept.iter().all(|folder| *folder != parent(key))
        });
        let uploads = contents.uploads.keys().map(|upload| &upload.key);
        let later: Vec<_> =
            contents.begun.iter().rev().take_while(|folder| *folder != newest).collect();
        let mut leftovers = files.map(|(key, _)| key).chain(uploads);
        leftovers
            .find(|key| key.starts_with(home) && later.iter().all(|folder| *folder != parent(key)))
            .map_or(Ok(()), |key| Err(format!("an interrupted backup has left {key}")))
    }

    fn fault_for(
        &self,
        request: BucketRequest,
        key: &str,
        secret: Option<&str>,
    ) -> Option<FaultEffect> {
        let now = self.now();
        let mut state = self.state();
        if state.required_secret.as_deref().is_some_and(|required| secret != Some(required)) {
            return Some(FaultEffect::Refuse);
        }
        state
            .faults
            .iter_mut()
            .find_map(|(fault, injected)| fault.strike(request, key, *injected, now))
    }

    fn now(&self) -> SystemTime {
        (self.0.clock)()
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

impl fmt::Debug for SimBucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimBucket").field("name", &self.0.name).finish_non_exhaustive()
    }
}
