//! Key files as `openssl`, editors and orchestrators produce them.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Stdio;

use paxos_transport_quic::{Identity, IdentityError};

use super::support::{Host, Seat, life, membership};

fn openssl(arguments: &str, input: &[u8]) -> Vec<u8> {
    let mut command = testkit::command("openssl");
    command.args(arguments.split(' '));
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("cannot run openssl");
    child.stdin.take().unwrap().write_all(input).unwrap();
    let output = child.wait_with_output().unwrap();
    assert!(output.status.success(), "openssl {arguments}: {output:?}");
    output.stdout
}

fn load(contents: &[u8]) -> Result<Identity, IdentityError> {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    file.write_all(contents).unwrap();
    Identity::load(file.path())
}

fn pin_of(key: &[u8]) -> Vec<u8> {
    openssl("dgst -sha256 -binary", &openssl("pkey -pubout -outform DER", key))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "external: needs openssl"]
async fn every_encoding_has_the_pin_that_openssl_computes_and_links() {
    let rsa = openssl("genrsa 2048", b"");
    for key in [
        openssl("ecparam -name prime256v1 -genkey", b""),
        openssl("ecparam -name secp384r1 -genkey -noout", b""),
        openssl("genpkey -algorithm ed25519", b""),
        openssl("pkey -traditional", &rsa),
        rsa,
    ] {
        let identity = load(&key).unwrap();
        assert_eq!(identity.pin()[..], pin_of(&key));
        let mut seats = [Seat::new(1), Seat::new(2)];
        seats[0].member.keys = vec![identity.pin()];
        seats[0].identity = Some(identity);
        let members = membership(seats.iter().map(|seat| seat.member.clone()).collect());
        let [_one, mut two] = seats.map(|mut seat| Host::start(seat.options(&members), life(1)));
        two.up(1).await;
    }
}

#[test]
#[ignore = "external: needs openssl"]
fn key_is_found_among_other_blocks_and_text() {
    let pair = rcgen::generate_simple_self_signed(["a.example".to_owned()]).unwrap();
    let (key, certificate) = (pair.signing_key.serialize_pem(), pair.cert.pem());
    let unrelated = rcgen::generate_simple_self_signed([]).unwrap().cert.pem();
    let pin = pin_of(key.as_bytes());
    let utf16 = format!("\u{feff}{key}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for contents in [
        format!("{certificate}{key}").into_bytes(),
        format!("{key}{certificate}").into_bytes(),
        format!("{unrelated}{key}").into_bytes(),
        format!("{}{key}", certificate.trim_end()).into_bytes(),
        format!("\u{feff}{certificate}\u{feff}{key}").replace('\n', "\r\n").into_bytes(),
        key.replace('\n', "\n\n  ").into_bytes(),
        key.replace('\n', " ").into_bytes(),
        [b"Bag Attributes\n  friendlyName: caf\xe9\n", key.as_bytes(), b"the end: here"].concat(),
        utf16,
    ] {
        let text = String::from_utf8_lossy(&contents);
        let identity = load(&contents).unwrap_or_else(|error| panic!("{error}: {text}"));
        assert_eq!(identity.pin()[..], pin, "{text}");
    }
}

#[test]
#[ignore = "external: needs openssl"]
fn unusable_key_is_refused_with_the_cause() {
    let key = openssl("ecparam -name prime256v1 -genkey -noout", b"");
    let curve = |name| openssl(&format!("ecparam -name {name} -genkey"), b"");
    for (contents, cause) in [
        (openssl("pkcs8 -topk8 -passout pass:secret", &key), "is encrypted"),
        (openssl("ec -aes128 -passout pass:secret", &key), "is encrypted"),
        (curve("secp521r1"), "P-521"),
        (openssl("pkey", &curve("secp256k1")), "secp256k1"),
        (curve("prime256v1 -param_enc explicit"), "explicit parameters"),
        (openssl("genpkey -algorithm ed448", b""), "Ed448"),
        (openssl("genrsa 1024", b""), "unsupported size"),
        (openssl("ec -no_public", &key), "lacks its uncompressed public key"),
        (openssl("pkey -pubout", &key), "only PUBLIC KEY"),
        (openssl("pkey -outform DER", &key), "not PEM"),
        (key[..100].to_vec(), "truncated"),
    ] {
        let error = load(&contents).unwrap_err().to_string();
        assert!(error.contains(cause), "{cause}: {error}");
    }
    // The remedy that the message gives.
    load(&openssl("ec -conv_form uncompressed", &openssl("ec -no_public", &key))).unwrap();
}

#[test]
fn group_readable_key_behind_symlinks_is_accepted() {
    let volume = tempfile::tempdir().unwrap();
    let at = |name| volume.path().join(name);
    fs::create_dir(at("..version")).unwrap();
    let pin = Identity::load_or_generate(at("..version/tls.key")).unwrap().pin();
    symlink("..version", at("..data")).unwrap();
    symlink("..data/tls.key", at("tls.key")).unwrap();
    for mode in [0o440, 0o640] {
        fs::set_permissions(at("..version/tls.key"), fs::Permissions::from_mode(mode)).unwrap();
        assert_eq!(Identity::load_or_generate(at("tls.key")).unwrap().pin(), pin);
    }
}

#[test]
fn leftover_of_the_same_process_id_neither_blocks_nor_is_reused() {
    let directory = tempfile::tempdir().unwrap();
    let leftover = directory.path().join(format!("key.pem.new-{}", std::process::id()));
    fs::write(&leftover, "half a key").unwrap();
    fs::set_permissions(&leftover, fs::Permissions::from_mode(0o666)).unwrap();
    let path = directory.path().join("key.pem");
    Identity::load_or_generate(&path).unwrap();
    assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
}
