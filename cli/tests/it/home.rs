//! A separate home folder for `pvc`, with credentials for a cluster.

use std::path::PathBuf;
use std::time::Duration;

use jiff::Timestamp;
use pvc_identity::{Ca, Credentials, KeyPair, LeafSpec};
use pvc_process::Cmd;
use tempfile::TempDir;

pub const CLUSTER: &str = "c1";
/// Time limit for one run of `pvc` on a busy machine.
const DEADLINE: Duration = Duration::from_secs(60);

pub fn credentials(ca: &Ca, who: &str) -> Credentials {
    let key = KeyPair::generate().unwrap();
    let leaf = LeafSpec::new(who.parse().unwrap());
    let chain = ca.sign(&key.csr_pem().unwrap(), &leaf, Timestamp::now()).unwrap();
    Credentials::new(chain, key.pem(), ca.cert_pem()).unwrap()
}

pub struct Home {
    pub ca: Ca,
    folder: TempDir,
}

/// The result of running `pvc`.
#[derive(Debug)]
pub struct Ran {
    pub exit: i32,
    pub out: String,
    pub err: String,
}

impl Home {
    pub fn new() -> Home {
        Home { ca: Ca::create(CLUSTER, Timestamp::now()).unwrap(), folder: tempfile::tempdir().unwrap() }
    }

    /// Creates a folder with credentials for `who` in the home folder.
    pub fn credentials(&self, who: &str) -> String {
        let folder = self.path(&who.replace('/', "-"));
        std::fs::create_dir_all(&folder).unwrap();
        credentials(&self.ca, who).save(&folder).unwrap();
        folder.to_str().unwrap().to_owned()
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Writes a file in the home folder and returns its path.
    pub fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.path(name), text).unwrap();
        self.path(name).to_str().unwrap().to_owned()
    }

    pub async fn pvc(&self, words: &[&str]) -> Ran {
        self.pvc_fed(words, "").await
    }

    /// Runs `pvc` with this text on stdin.
    pub async fn pvc_fed(&self, words: &[&str], stdin: &str) -> Ran {
        let command = Cmd::new(env!("CARGO_BIN_EXE_pvc")).args(words).env("HOME", self.folder.path());
        let command = if stdin.is_empty() { command } else { command.stdin(stdin) };
        let output = command.accept_codes(0..=9).run(DEADLINE).await.unwrap();
        Ran {
            exit: output.code,
            out: output.stdout_text().into_owned(),
            err: output.stderr_text().into_owned(),
        }
    }

    /// Runs `pvc` with a stdout whose reader has ended. Returns its exit code.
    pub async fn pvc_unread(&self, words: &[&str]) -> i32 {
        let script = r#"exec > >(:); wait $!; exec "$0" "$@""#;
        let shell = Cmd::new("bash").args(["-c", script, env!("CARGO_BIN_EXE_pvc")]).args(words);
        shell.env("HOME", self.folder.path()).accept_codes(0..=9).run(DEADLINE).await.unwrap().code
    }

    /// Runs `pvc` on a terminal, where a user answers its question.
    pub async fn pvc_asking(&self, words: &[&str], answer: &str) -> Ran {
        let line = [&[env!("CARGO_BIN_EXE_pvc")], words].concat().join(" ");
        let terminal = Cmd::new("script").args(["--quiet", "--return", "--command", &line, "/dev/null"]);
        let terminal = terminal.env("HOME", self.folder.path()).stdin(format!("{answer}\n"));
        let output = terminal.accept_codes(0..=9).run(DEADLINE).await.unwrap();
        Ran { exit: output.code, out: output.stdout_text().into_owned(), err: String::new() }
    }

    /// Adds a connection named `lab` with an administrator's certificate. The address does not have to answer.
    pub async fn connect(&self, address: &str) {
        let folder = self.credentials("admin/ann");
        let known = self.pvc(&["connection", "list", "-o", "name"]).await.out;
        let done = if known.lines().any(|name| name == "lab") { "replaced" } else { "added" };
        let ran = self
            .pvc(&[
                "connection",
                "add",
                "lab",
                "-a",
                address,
                "--credentials",
                &folder,
                "--default",
                "--offline",
            ])
            .await;
        assert_eq!((ran.exit, &ran.out), (0, &format!("connection/lab {done}\n")), "{ran:?}");
    }
}
