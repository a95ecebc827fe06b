//! An S3 server on loopback, with one bucket.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use tempfile::TempDir;

use crate::poll::{PATIENCE, wait_for_within};
use crate::ports::free_address;
use crate::process::Process;
use crate::programs::command;

const ACCESS_KEY_ID: &str = "test-key";
const SECRET_ACCESS_KEY: &str = "secret-of-the-test-key";
/// A name and 32 bytes in Base64, which enable server-side encryption.
const KMS_KEY: &str = "test:MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=";

/// A running `minio`, from the path. Dropping it deletes its data.
#[derive(Debug)]
pub struct Minio {
    process: Process,
    address: SocketAddr,
    dir: TempDir,
}

impl Minio {
    /// The URL of a prefix in its bucket.
    pub const URL: &str = "s3://backups/test";

    /// Starts the server, and waits until it takes writes.
    pub fn start() -> Self {
        let dir = TempDir::new().expect("a temporary directory");
        fs::create_dir_all(dir.path().join("data/backups")).expect("the bucket's directory");
        let address = free_address();

        let mut minio = command("minio");
        minio.args(["server", "--address", &address.to_string()]).arg(dir.path().join("data"));
        minio.env("HOME", dir.path()).envs([
            ("MINIO_ROOT_USER", ACCESS_KEY_ID),
            ("MINIO_ROOT_PASSWORD", SECRET_ACCESS_KEY),
            ("MINIO_KMS_SECRET_KEY", KMS_KEY),
            ("MINIO_UPDATE", "off"),
            ("MINIO_BROWSER", "off"),
            // Uses little memory, and accepts a directory on the root file system.
            ("MINIO_CI_CD", "on"),
        ]);
        let mut process = Process::spawn(&mut minio);

        wait_for_within(2 * PATIENCE, "minio", || {
            assert!(!process.has_exited(), "minio has exited");
            health(address).filter(|response| response.starts_with("HTTP/1.0 200"))
        });
        Self { process, address, dir }
    }

    /// Returns the variables that direct a node's or a tool's backups to this server.
    pub fn variables(&self) -> Vec<(&'static str, String)> {
        vec![
            ("PAXOS_BACKUP_URL", Self::URL.to_owned()),
            ("PAXOS_BACKUP_ENDPOINT", format!("http://{}", self.address)),
            ("PAXOS_BACKUP_ACCESS_KEY_ID", ACCESS_KEY_ID.to_owned()),
            ("PAXOS_BACKUP_SECRET_ACCESS_KEY", SECRET_ACCESS_KEY.to_owned()),
        ]
    }

    /// Sends a signal, such as `STOP`.
    pub fn signal(&self, name: &str) {
        self.process.signal(name);
    }

    /// Counts the multipart uploads that are neither complete nor aborted.
    pub fn open_uploads(&self) -> usize {
        let entries = |dir| fs::read_dir(dir).into_iter().flatten().flatten();
        let objects = entries(self.dir.path().join("data/.minio.sys/multipart"));
        objects.flat_map(|object| entries(object.path())).count()
    }
}

fn health(address: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    write!(stream, "GET /minio/health/cluster HTTP/1.0\r\nHost: {address}\r\n\r\n").ok()?;

    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}
