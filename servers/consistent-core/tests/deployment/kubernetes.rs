//! A Kubernetes control plane with kubeadm's certificates and etcd flags, over mutual TLS.
//!
//! Needs etcd, and `kube-apiserver` on the path or in `KUBE_APISERVER`, with `kubeadm`, `kubectl`
//! and `kube-controller-manager` beside it.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::json;
use testkit::{Process, find_program};

use crate::cluster::{CLIENT_TLS, Cluster};
use crate::process::{command, ensure, output, until};

/// The most objects that the load creates, should the test hang.
const WRITES_MAX: usize = 2000;

struct Kubernetes {
    bin: PathBuf,
    dir: PathBuf,
    port: u16,
    stores: String,
}

impl Kubernetes {
    fn command(&self, program: &str, line: &str) -> Command {
        let mut command = command(self.bin.join(program), &self.dir);
        command.args(line.split_whitespace());
        command
    }

    /// Has kubeadm generate all certificates, and returns the flags in its etcd manifest.
    fn kubeadm(&self) -> Vec<String> {
        let version = output(&mut self.command("kubeadm", "version -o short")).unwrap();
        let api = "kubeadm.k8s.io/v1beta4";
        // kubeadm refuses a loopback address. This one only appears in files, and is never dialled.
        let init = json!({"apiVersion": api, "kind": "InitConfiguration",
            "localAPIEndpoint": {"advertiseAddress": "192.0.2.1"},
            "nodeRegistration": {"name": "m0", "criSocket": "unix:///nonexistent"}});
        let cluster = json!({"apiVersion": api, "kind": "ClusterConfiguration",
            "kubernetesVersion": version.trim(), "certificatesDir": self.dir.join("pki"),
            "apiServer": {"certSANs": ["127.0.0.1"]},
            "etcd": {"local": {"dataDir": self.dir.join("m0")}}});
        fs::write(self.dir.join("kubeadm.yaml"), format!("{init}\n---\n{cluster}\n")).unwrap();
        fs::remove_dir_all(self.dir.join("pki")).unwrap();
        output(&mut self.command("kubeadm", "init phase certs all --config=kubeadm.yaml")).unwrap();
        let mut etcd = self.command("kubeadm", "init phase etcd local --config=kubeadm.yaml");
        etcd.arg("--dry-run").env("KUBEADM_INIT_DRYRUN_DIR", &self.dir);
        let manifest = output(&mut etcd).unwrap();
        let items = manifest.lines().filter_map(|line| line.trim().strip_prefix("- "));
        let flags: Vec<_> = items.filter(|item| item.starts_with("--")).map(String::from).collect();
        assert!(flags.contains(&"--client-cert-auth=true".to_owned()), "{manifest}");
        flags
    }

    fn write_kubeconfig(&self) {
        let token = paxos::Secret::generate_text();
        fs::write(self.dir.join("tokens"), format!("{token},admin,1,system:masters\n")).unwrap();
        let server = format!("https://127.0.0.1:{}", self.port);
        let config = json!({"apiVersion": "v1", "kind": "Config", "current-context": "c",
            "clusters": [{"name": "c",
                "cluster": {"server": server, "certificate-authority": "pki/ca.crt"}}],
            "users": [{"name": "u", "user": {"token": token}}],
            "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}]});
        fs::write(self.dir.join("kubeconfig"), config.to_string()).unwrap();
    }

    fn spawn(&self, program: &str, line: &str) -> Process {
        Process::spawn(&mut self.command(program, line))
    }

    fn start_apiserver(&self) -> Process {
        let line = format!(
            "--etcd-servers={} --etcd-cafile=pki/etcd/ca.crt \
             --etcd-certfile=pki/apiserver-etcd-client.crt \
             --etcd-keyfile=pki/apiserver-etcd-client.key --secure-port={} \
             --bind-address=127.0.0.1 --advertise-address=127.0.0.1 \
             --endpoint-reconciler-type=none --tls-cert-file=pki/apiserver.crt \
             --tls-private-key-file=pki/apiserver.key --token-auth-file=tokens \
             --authorization-mode=RBAC --service-account-key-file=pki/sa.pub \
             --service-account-signing-key-file=pki/sa.key --service-account-issuer=test \
             --service-cluster-ip-range=10.96.0.0/24",
            self.stores, self.port
        );
        let apiserver = self.spawn("kube-apiserver", &line);
        until("the API server is ready", || self.kubectl("get --raw /readyz"));
        apiserver
    }

    fn start_controllers(&self) -> Process {
        let line = "--kubeconfig=kubeconfig --secure-port=0 --leader-elect=false \
                    --controllers=deployment,replicaset,serviceaccount";
        self.spawn("kube-controller-manager", line)
    }

    fn kubectl(&self, line: &str) -> Result<String, String> {
        let line = format!("--kubeconfig=kubeconfig --request-timeout=30s {line}");
        output(&mut self.command("kubectl", &line))
    }

    /// Returns the name, uid and resource version of each pod and config map.
    fn objects(&self) -> String {
        let columns = "N:.metadata.name,U:.metadata.uid,V:.metadata.resourceVersion";
        until("a list", || {
            self.kubectl(&format!("get pods,configmaps -o custom-columns={columns}"))
        })
    }

    /// Scales the deployment, and waits until the controllers have created its pods.
    fn scale(&self, pods: usize) {
        until("scaling", || self.kubectl(&format!("scale deployment web --replicas={pods}")));
        until("the pods exist", || {
            let listed = self.kubectl("get pods -o name")?;
            ensure(listed.lines().count() == pods, listed)
        });
    }
}

/// Sets a flag on drop, so that a failed assertion also ends the load.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Wipes two members in turn while objects are created. No acknowledged object may be lost, and a
/// watch must report each one once.
fn replace_members_under_load(cluster: &mut Cluster, kubernetes: &Kubernetes) {
    let watch = kubernetes.spawn("kubectl", "--kubeconfig=kubeconfig get configmaps -w -o name");
    watch.wait_for_output("configmap/from-etcd");
    let (stop, acknowledged) = (AtomicBool::new(false), Mutex::new(BTreeSet::new()));
    let count = || acknowledged.lock().unwrap().len();
    let load_continues = || {
        let before = count();
        until("writes succeed", || ensure(count() >= before + 3, count()));
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| {
            for n in (0..WRITES_MAX).take_while(|_| !stop.load(Ordering::Relaxed)) {
                if kubernetes.kubectl(&format!("create configmap load-{n}")).is_ok() {
                    acknowledged.lock().unwrap().insert(format!("configmap/load-{n}"));
                }
            }
        });
        for (at, state) in [(0, "new"), (1, "existing")] {
            load_continues();
            cluster.members.wipe(at);
            cluster.start(at, at + 1, state);
            cluster.wait_for_voters(3);
        }
        load_continues();
    });
    let listed = kubernetes.kubectl("get configmaps -o name").unwrap();
    let listed: BTreeSet<_> = listed.lines().map(String::from).collect();
    assert!(acknowledged.lock().unwrap().is_subset(&listed));
    until("the watch reports each object once", || {
        let mut reported: Vec<_> = watch.output().lines().map(String::from).collect();
        reported.sort();
        ensure(reported.iter().eq(&listed), reported)
    });
}

#[test]
#[ignore = "kubernetes: needs etcd and the programs of a Kubernetes control plane"]
fn control_plane_moves_from_etcd_and_survives_wiped_members_and_a_restore() {
    let apiserver = find_program("KUBE_APISERVER", &["kube-apiserver"]);
    let etcd = find_program("ETCD", &["etcd"]);
    let mut cluster = Cluster::new();
    let kubernetes = Kubernetes {
        bin: apiserver.parent().unwrap().to_owned(),
        dir: cluster.dir().to_owned(),
        port: cluster.spare_port(),
        stores: [0, 1, 2].map(|at| cluster.client_url(at)).join(","),
    };
    cluster.flags = kubernetes.kubeadm();
    kubernetes.write_kubeconfig();
    let etcd = cluster.start_etcd(&etcd);
    let apiserver = kubernetes.start_apiserver();
    let controllers = kubernetes.start_controllers();
    kubernetes.kubectl("create configmap from-etcd").unwrap();
    kubernetes.kubectl("create deployment web --image=never-pulled").unwrap();
    kubernetes.scale(2);
    let on_etcd = kubernetes.objects();

    // The controllers keep running during the move.
    drop(apiserver);
    cluster.import(CLIENT_TLS).unwrap();
    drop(etcd);
    cluster.start(0, 1, "new");
    cluster.wait_for_voters(1);
    let apiserver = kubernetes.start_apiserver();
    assert_eq!(kubernetes.objects(), on_etcd);
    // Events are attached to leases.
    assert!(kubernetes.kubectl("get events").unwrap().contains("ScalingReplicaSet"));
    cluster.join(1);
    cluster.join(2);
    kubernetes.scale(3);

    replace_members_under_load(&mut cluster, &kubernetes);

    let saved = kubernetes.objects();
    cluster.ctl(1, "snapshot save backup").unwrap();
    kubernetes.kubectl("delete configmap from-etcd").unwrap();
    drop((apiserver, controllers));
    (0..3).for_each(|at| cluster.members.wipe(at));
    cluster.restore("backup").unwrap();
    cluster.start_all();
    let _apiserver = kubernetes.start_apiserver();
    assert_eq!(kubernetes.objects(), saved);
    let _controllers = kubernetes.start_controllers();
    kubernetes.scale(4);
}
