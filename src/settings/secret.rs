//! A cluster's shared secret, and the check that refuses weak ones.

use core::fmt;
use core::str::FromStr;
use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::net::IpAddr;
use std::path::Path;

use paxos_env::fs;
use paxos_storage::private;
use paxos_transport_quic::{ClusterCredentials, Rights};
use ring::rand::{SecureRandom as _, SystemRandom};

use super::{SettingsError, address, file, literal};

/// The shortest secret: 128 bits in hexadecimal.
pub(super) const CHARACTERS_MIN: usize = 32;
pub(super) const HOW_TO_GENERATE: &str =
    "generate a secret with `paxosctl secret` or `openssl rand -hex 32`";

/// The secret that the README printed up to release 0.1.8, and that programs have copied.
const PUBLISHED: &str = "an example; use `paxosctl secret` for your own";

const KEYBOARD: &str = "1234567890qwertyuiopasdfghjklzxcvbnm";

/// The secret that all nodes and remote clients of a cluster share.
///
/// Parse one with [`str::parse`], which ignores surrounding whitespace and refuses text that is
/// shorter than 32 characters or follows a simple pattern. That catches placeholders, not every
/// guessable phrase: use the output of `paxosctl secret` or `openssl rand -hex 32`.
///
/// `Debug` hides the text, and there is no `Display` or `Serialize`.
#[derive(Clone, Eq, PartialEq)]
pub struct Secret(String);

impl Secret {
    /// Generates a random secret, for nodes that run in one process.
    pub fn generate() -> Self {
        Self(Self::generate_text())
    }

    /// Generates the text of a new secret, to store and hand out: 32 random bytes in hexadecimal.
    ///
    /// # Panics
    ///
    /// Panics if the operating system provides no random numbers.
    pub fn generate_text() -> String {
        let mut bytes = [0_u8; 32];
        #[expect(clippy::disallowed_methods, reason = "a simulated process uses its seed")]
        let generator = SystemRandom::new();
        paxos_env::random::fill(&mut bytes, |bytes| generator.fill(bytes))
            .expect("the operating system provides random numbers");
        bytes.map(|byte| format!("{byte:02x}")).concat()
    }

    /// Reads the secret in a file, or first generates it there, readable only by this user.
    ///
    /// That suits nodes on one machine. Nodes on several machines need copies of one file, because
    /// each would generate another secret. It creates missing directories, and blocks on the disk.
    pub fn load_or_create(path: impl AsRef<Path>) -> Result<Self, SettingsError> {
        let path = path.as_ref();
        let failed = |what: &str, why: &dyn fmt::Display| {
            SettingsError::new(format!("cannot {what} the secret in {}: {why}", path.display()))
        };
        if fs::symlink_metadata(path).is_err() {
            create(path).map_err(|error| failed("create", &error))?;
        }

        let text = file::read(path).map_err(|why| failed("read", &why))?;
        text.parse().map_err(|error| failed("use", &error))
    }

    /// Derives the secret for remote clients. Its holder can send commands and queries, but cannot
    /// join the cluster, change its membership or pass for a node. Nodes need no setting for it.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        Self(self.text_for_clients())
    }

    /// Returns the text of [`Secret::for_clients`], to hand out.
    pub fn text_for_clients(&self) -> String {
        ClusterCredentials::client_secret(self.expose()).expect("any 32 bytes are an Ed25519 key")
    }

    /// Derives the secret of a client with this name and these rights, which its holder cannot
    /// change. Nodes need no setting for it, and [`crate::Opener::screen_clients`] sees the name.
    ///
    /// # Errors
    ///
    /// Fails unless this is the cluster's secret, and the name has 1 to 64 lower-case letters, digits,
    /// dots, hyphens or underscores.
    pub fn for_named_client(&self, name: &str, rights: Rights) -> Result<Self, SettingsError> {
        self.text_for_named_client(name, rights).map(Self)
    }

    /// Returns the text of [`Secret::for_named_client`], to hand out.
    pub fn text_for_named_client(
        &self,
        name: &str,
        rights: Rights,
    ) -> Result<String, SettingsError> {
        let text = ClusterCredentials::named_secret(self.expose(), name, rights);
        text.map_err(|error| SettingsError::new(error.to_string()))
    }

    /// Returns why the text is probably not the intended secret. Blocks on the disk.
    pub(crate) fn misreading(&self) -> Option<&'static str> {
        literal::of_secret(&self.0)
    }

    /// Refuses a secret that everybody knows, unless only this machine can reach `listen`.
    pub(crate) fn check_private(&self, listen: &str) -> Result<(), SettingsError> {
        let is_loopback = address::parse(listen).is_ok_and(|(host, _)| {
            host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
        });
        if self.0 != PUBLISHED || is_loopback {
            return Ok(());
        }

        Err(SettingsError::new(format!(
            "the secret is that of a published example, so anyone who reaches {listen} could join; \
             {HOW_TO_GENERATE}. If the cluster already runs, give the old one as `previous_secret`"
        )))
    }

    /// Returns the text, without surrounding whitespace or a byte order mark.
    pub(crate) fn expose(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

impl FromStr for Secret {
    type Err = SettingsError;

    fn from_str(text: &str) -> Result<Self, SettingsError> {
        let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
        match weakness(text) {
            Some(why) => {
                let cause = literal::of_secret(text).map(|cause| format!(", and {cause}"));
                let cause = cause.unwrap_or_default();
                Err(SettingsError::new(format!(
                    "the secret is too weak: {why}{cause}; {HOW_TO_GENERATE}"
                )))
            }
            None => Ok(Self(text.to_owned())),
        }
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(<hidden>)")
    }
}

/// Stores a new secret, unless another process is faster.
fn create(path: &Path) -> io::Result<()> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;

    // The file appears whole, so neither a crash nor another process meets an empty one. Unlike a
    // rename, a link cannot replace a secret that another node already uses.
    let draft = path.with_added_extension(format!("{:016x}", paxos_env::random::next_u64()));
    let mut file = private::create_env_file(&draft)?;
    let written = writeln!(file, "{}", Secret::generate_text()).and_then(|()| file.sync_all());
    let linked = written.and_then(|()| fs::hard_link(&draft, path));
    drop(file);
    fs::remove_file(&draft)?;

    match linked {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => fs::sync_dir(dir),
    }
}

/// Returns the reason to refuse `text`.
///
/// The thresholds are low enough for the shortest good secret, 32 random hexadecimal digits.
fn weakness(text: &str) -> Option<&'static str> {
    let characters: Vec<char> = text.chars().collect();
    let count = characters.len();
    if count < CHARACTERS_MIN {
        return Some("it has fewer than 32 characters");
    }
    if characters.iter().collect::<BTreeSet<_>>().len() < 6 {
        return Some("it has too few distinct characters");
    }

    let has_period = |period: usize| characters[period..] == characters[..count - period];
    let mut triples: BTreeSet<&[char]> = characters.windows(3).collect();
    if (1..CHARACTERS_MIN.min(count / 2 + 1)).any(has_period) || triples.len() < 14 {
        return Some("it repeats a short pattern");
    }

    let keyboard: Vec<char> = KEYBOARD.chars().collect();
    for triple in keyboard.windows(3) {
        triples.remove(triple);
    }

    let is_jump = |pair: &&[char]| u32::from(pair[0]).abs_diff(u32::from(pair[1])) > 1;
    if characters.windows(2).filter(is_jump).count() < 7 || triples.len() < 12 {
        return Some("it consists of runs such as 1234, abcd or qwerty");
    }
    None
}
