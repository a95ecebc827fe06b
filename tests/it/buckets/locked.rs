//! A bucket with Object Lock, which needs checksums and refuses deletions for a time.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

use paxos::Settings;
use paxos::operations::backup_store::{BackupId, Destination, Manifest, StoredBackup};
use paxos_core::ids::ClusterId;

/// The MD5 of `x`, in Base64.
const CHECKSUM_OF_X: &str = "ndTkYSaMgDT1yFZOFVxnpg==";

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// The message with which deletions are refused.
    refusal: Option<&'static str>,
}

fn error(message: &str) -> Vec<u8> {
    format!("<Error><Code>AccessDenied</Code><Message>{message}</Message></Error>").into()
}

impl Bucket {
    fn listing(&self, query: &str) -> Vec<u8> {
        let prefix = query.split_once("prefix=").unwrap().1.replace("%2F", "/");
        let mut text = "<ListBucketResult>".to_owned();
        for (key, bytes) in self.objects.iter().filter(|(key, _)| key.starts_with(&prefix)) {
            let size = bytes.len();
            write!(text, "<Contents><Key>{key}</Key><Size>{size}</Size>").unwrap();
            text += "<LastModified>2027-01-09T00:00:00.000Z</LastModified></Contents>";
        }
        (text + "</ListBucketResult>").into()
    }

    fn answer(&mut self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let words: Vec<_> = head.split(' ').collect();
        let key = words[1].trim_start_matches("/backups").trim_start_matches('/');
        let is_signed = head.contains("content-md5: ") && head.contains("Headers=content-md5;");
        let is_right = body != b"x" || head.contains(CHECKSUM_OF_X);

        match (words[0], self.refusal) {
            ("PUT", _) if is_signed && is_right => {
                self.objects.insert(key.to_owned(), body);
                (200, Vec::new())
            }
            ("PUT", _) => (400, error("Object Lock needs a checksum")),
            ("DELETE", Some(refusal)) => (403, error(refusal)),
            ("DELETE", None) => {
                self.objects.remove(key);
                (204, Vec::new())
            }
            _ if key.starts_with('?') => (200, self.listing(key)),
            _ => self.objects.get(key).map_or((404, Vec::new()), |bytes| (200, bytes.clone())),
        }
    }
}

fn serve(bucket: &Mutex<Bucket>, mut socket: TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(&socket);
    let mut head = String::new();
    while reader.read_line(&mut head)? > 2 {}
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
    reader.read_exact(&mut body)?;

    let (status, reply) = bucket.lock().unwrap().answer(&head, body);
    let length = reply.len();
    write!(socket, "HTTP/1.1 {status} X\r\nConnection: close\r\nETag: \"1\"\r\n")?;
    if head.contains("range: ") && length > 0 {
        write!(socket, "Content-Range: bytes 0-{}/{length}\r\n", length - 1)?;
    }
    write!(socket, "Content-Length: {length}\r\n\r\n")?;
    socket.write_all(if head.starts_with("HEAD") { &[] } else { &reply })
}

fn id(day: u8) -> BackupId {
    let cluster = ClusterId::new(1);
    format!("{cluster}/202701{day:02}T000000.000Z-0123456789abcdef").try_into().unwrap()
}

#[tokio::test]
async fn locked_bucket_takes_backups_and_loses_the_old_ones_once_their_lock_has_ended() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let settings = Settings::default().with_vars([
        ("PAXOS_BACKUP_ENDPOINT", format!("http://{}", listener.local_addr().unwrap())),
        ("PAXOS_BACKUP_ACCESS_KEY_ID", "id".to_owned()),
        ("PAXOS_BACKUP_SECRET_ACCESS_KEY", "secret".to_owned()),
    ]);
    let destination = Destination::open("s3://backups", &settings.unwrap().backup).unwrap();
    let bucket = Arc::new(Mutex::new(Bucket::default()));
    let served = Arc::clone(&bucket);
    std::thread::spawn(move || {
        for socket in listener.incoming().map_while(Result::ok) {
            let _answered = serve(&served, socket);
        }
    });

    for day in 1..=2 {
        let mut upload = destination.create(&id(day), "data", 1).await.unwrap();
        upload.write(b"x").await.unwrap();
        let mut manifest = Manifest::default();
        manifest.files.push(upload.finish().await.unwrap());
        destination.commit(&id(day), &manifest).await.unwrap();
    }
    let prune = async |refusal| {
        bucket.lock().unwrap().refusal = refusal;
        destination.prune(&id(2), 1).await
    };
    let listed = async || {
        let mut ids = Vec::new();
        for backup in destination.list().await.unwrap() {
            ids.push(StoredBackup::open(&destination, &backup).await.unwrap().id().clone());
        }
        ids
    };

    prune(Some("User immutable-backups is not authorized")).await.unwrap_err();
    prune(Some("Access Denied because object protected by object lock")).await.unwrap();
    assert_eq!(listed().await.len(), 2);
    prune(None).await.unwrap();
    assert_eq!(listed().await, [id(2)]);
}
