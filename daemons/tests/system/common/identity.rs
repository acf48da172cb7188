//! Credentials, and processes that the cluster does not know.

use super::cluster::Cluster;
use super::{Daemon, json, program, until};
use mooseng_core::limits::Limits;
use mooseng_core::pb::Credential;
use mooseng_core::trust::Trust;
use mooseng_wire::{Identity, Pool, Role};
use serde_json::Value;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Once};

/// Makes the programs of these tests keep their credentials in the build directory, and not among
/// the user's own.
pub fn keep_credentials_apart() {
    static SET: Once = Once::new();
    SET.call_once(|| {
        // A test that starts this program again has set it.
        if std::env::var_os("MOOSENG_CREDENTIALS").is_none() {
            let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("credentials");
            let _ = std::fs::remove_dir_all(&dir);
            // SAFETY: the tests read the environment only through the standard library, which locks
            // it.
            unsafe { std::env::set_var("MOOSENG_CREDENTIALS", dir) };
        }
    });
}

pub fn credential(path: impl AsRef<Path>) -> Credential {
    Credential::from_text(&std::fs::read(path).unwrap()).unwrap()
}

/// A pool that shows this credential over TLS, as from another machine, and calls any peer.
pub fn pool(credential: &Credential, node: u64) -> Arc<Pool> {
    let me = Identity {
        cluster: None,
        role: Role::from_pb(credential.role()).unwrap(),
        node,
        incarnation: 7,
    };
    let limits = Limits {
        local_sockets: false,
        connect_deadline: std::time::Duration::from_secs(10),
        ..Limits::production()
    };
    Pool::with_trust(
        me,
        Arc::new(limits),
        Trust::fixed(Credential { roster: None, ..credential.clone() }),
    )
}

impl Cluster {
    /// Runs `mooseng` with these words as the administrator.
    pub fn admin(&self, words: &str) -> Value {
        let line = format!("--masters {} --json {words}", self.masters_flag());
        json("mooseng", &line.split(' ').collect::<Vec<_>>())
    }

    /// Creates an export with these flags. Returns the path of its credential.
    pub fn export(&self, name: &str, flags: &str) -> String {
        let file = format!("{}/{name}.credential", self.temp.path().display());
        self.admin(&format!("export create {name} --out {file} {flags}"));
        file
    }

    pub fn token(&self, words: &str) -> String {
        self.admin(&format!("token {words}"))["token"].as_str().unwrap().to_owned()
    }

    /// A program as on another machine: it finds no credential of the cluster, and the masters do
    /// not see its user.
    pub fn stranger(&self, name: &str) -> Command {
        let mut command = Command::new(program(name));
        command
            .env("MOOSENG_CREDENTIALS", self.temp.path().join("elsewhere"))
            .env("MOOSENG_LIMITS__LOCAL_SOCKETS", "0");
        command
    }

    pub fn run_beside(&self, name: &str, command: &mut Command) -> Daemon {
        Daemon::start(name, command, &self.temp.path().join(format!("{name}.log")))
    }
}

impl Daemon {
    /// Waits until the program has printed its code for `mooseng admit`.
    pub fn code(&self) -> String {
        until("the program prints its code", 30, || {
            Some(self.log().rsplit_once("mooseng admit ")?.1.get(..32)?.to_owned())
        })
    }
}
