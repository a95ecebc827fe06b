//! Certificates with the names and key usages of kubeadm's.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};

/// Writes a new authority and the certificates of a server, a peer and a client to `dir`.
pub(crate) fn generate(dir: &Path) {
    fs::create_dir_all(dir).unwrap();
    let write = |name: String, pem: String| {
        fs::write(dir.join(&name), pem).unwrap();
        fs::set_permissions(dir.join(name), Permissions::from_mode(0o600)).unwrap();
    };
    let (mut authority, key) = (CertificateParams::default(), KeyPair::generate().unwrap());
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    authority.distinguished_name.push(DnType::CommonName, "etcd-ca");
    write("ca.crt".into(), authority.self_signed(&key).unwrap().pem());
    let issuer = Issuer::new(authority, key);
    for (name, usages) in [
        ("server", &[ServerAuth, ClientAuth][..]),
        ("peer", &[ServerAuth, ClientAuth]),
        ("healthcheck-client", &[ClientAuth]),
    ] {
        let mut params = CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate().unwrap();
        write(format!("{name}.crt"), params.signed_by(&key, &issuer).unwrap().pem());
        write(format!("{name}.key"), key.serialize_pem());
    }
}
