//! The certificates that a bucket may have, and the replies that it may give.
#![allow(deprecated, reason = "rustls 0.23.48 deprecates ring (docs/security.md)")]

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use paxos::Settings;
use paxos::operations::backup_store::Destination;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair, date_time_ymd};
use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};
use tempfile::TempDir;

const FIRST_PAGE: &str = "<ListBucketResult><Contents><Key>a//../&#x1;</Key><Size>1</Size></Contents>\
    <NextContinuationToken>a+b</NextContinuationToken></ListBucketResult>";
const LAST_PAGE: &str = "<ListBucketResult><Contents><Key>MANIFEST</Key><Size>1</Size>\
    <LastModified>2021-01-01T00:00:00.000Z</LastModified></Contents></ListBucketResult>";
const REFUSAL: &str = "<Error><Code>InvalidAccessKeyId</Code><Message>Unknown.</Message></Error>";

/// Lists one manifest in two pages, for the key `current`.
fn answer(config: &Arc<ServerConfig>, socket: TcpStream) -> io::Result<()> {
    let mut stream = StreamOwned::new(ServerConnection::new(Arc::clone(config)).unwrap(), socket);
    let lines = BufReader::new(&mut stream).lines().map_while(Result::ok);
    let head: String = lines.take_while(|line| !line.is_empty()).collect();

    let (status, body) = if !head.contains("Credential=current/") {
        (403, REFUSAL)
    } else if head.contains("MANIFEST") {
        (200, "x")
    } else if head.contains("continuation-token=a%2Bb") {
        (200, LAST_PAGE)
    } else {
        (200, FIRST_PAGE)
    };
    let length = body.len();
    // Like rclone, it sends a range with the status 200.
    let range = if head.contains("bytes=0-0") { "Content-Range: bytes 0-0/1\r\n" } else { "" };
    write!(
        stream,
        "HTTP/1.1 {status} X\r\nConnection: close\r\n{range}Content-Length: {length}\r\n\r\n{body}"
    )?;
    stream.flush()
}

/// Returns a certificate like that of `openssl req -x509`.
fn self_signed(name: &str, last_year: i32, key: &KeyPair) -> rcgen::Certificate {
    let mut params = CertificateParams::new([name.to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.not_after = date_time_ymd(last_year, 1, 1);
    params.self_signed(key).unwrap()
}

/// Starts a server, and returns a client with its files: `ca`, which trusts the server, and `id`.
fn serve(name: &str, last_year: i32) -> (Destination, TempDir) {
    let key = KeyPair::generate().unwrap();
    let certificate = self_signed(name, last_year, &key);
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let builder =
        ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let config = builder
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key);
    let config = Arc::new(config.unwrap());

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    std::thread::spawn(move || {
        for socket in listener.incoming().map_while(Result::ok) {
            let _answered = answer(&config, socket);
        }
    });

    let dir = tempfile::tempdir().unwrap();
    let path = |name| dir.path().join(name).display().to_string();
    fs::write(path("ca"), certificate.pem()).unwrap();
    fs::write(path("id"), "current\n").unwrap();
    let settings = Settings::default().with_vars([
        ("PAXOS_BACKUP_ENDPOINT", format!("https://{address}")),
        ("PAXOS_BACKUP_ACCESS_KEY_ID_FILE", path("id")),
        ("PAXOS_BACKUP_SECRET_ACCESS_KEY", "secret".to_owned()),
        ("AWS_CA_BUNDLE", path("ca")),
    ]);
    (Destination::open("s3://backups", &settings.unwrap().backup).unwrap(), dir)
}

async fn assert_refused(destination: &Destination, reason: &str) {
    let error = destination.list().await.unwrap_err().to_string();
    assert!(error.contains(reason) && error.ends_with(": cannot list s3://backups"), "{error}");
}

#[tokio::test]
async fn trusted_certificate_must_still_have_the_name_and_be_current() {
    for (name, last_year, reason) in
        [("other", 2999, "lacks that name"), ("127.0.0.1", 2001, "expired")]
    {
        let (destination, _dir) = serve(name, last_year);
        assert_refused(&destination, reason).await;
    }
}

#[tokio::test]
async fn changed_certificate_and_key_files_take_effect_without_a_restart() {
    let (destination, dir) = serve("127.0.0.1", 2999);
    let write = |name, text: &str| fs::write(dir.path().join(name), text).unwrap();
    let trusted = fs::read_to_string(dir.path().join("ca")).unwrap();

    write("ca", "garbage");
    assert_refused(&destination, "no PEM certificate").await;
    write("ca", &self_signed("127.0.0.1", 2999, &KeyPair::generate().unwrap()).pem());
    assert_refused(&destination, "is not trusted").await;
    write("ca", &trusted);
    let listed = destination.list().await.unwrap();
    assert!(listed[0].fault().unwrap().contains("it is not a manifest"), "{listed:?}");

    write("id", "revoked");
    assert_refused(&destination, "InvalidAccessKeyId: Unknown: cannot").await;
    // A file is empty for a moment while it is rewritten.
    for id in ["current", ""] {
        write("id", id);
        assert_eq!(destination.list().await.unwrap().len(), 1);
    }
}
