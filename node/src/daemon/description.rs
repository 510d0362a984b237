//! This host's files for a support bundle. `pvcd.toml` has no secret, except in the URL of a proxy.

use std::path::Path;
use std::time::Duration;

use pvc_process::Cmd;
use pvc_proto::internal::v1::HostDescription;

const TIMEOUT: Duration = Duration::from_secs(2);
const FILE_BYTES_MAX: usize = 512 << 10;
const COMMANDS: [(&str, &str, &[&str]); 5] = [
    ("addresses.txt", "ip", &["-details", "address"]),
    ("routes.txt", "ip", &["route", "show", "table", "all"]),
    ("disks.txt", "lsblk", &[]),
    ("file-systems.txt", "df", &["--local", "--human-readable"]),
    ("uptime.txt", "uptime", &[]),
];

pub async fn describe(config: &Path) -> HostDescription {
    let outputs = COMMANDS.map(async |(name, program, arguments)| {
        let output = Cmd::new(program).args(arguments).output_bytes_max(FILE_BYTES_MAX).run(TIMEOUT).await;
        (
            name.to_owned(),
            output.map_or_else(|error| format!("{error}\n"), |output| output.stdout_text().into_owned()),
        )
    });
    let settings =
        std::fs::read_to_string(config).map_or_else(|error| error.to_string(), |text| without_secrets(&text));
    let files =
        futures::future::join_all(outputs).await.into_iter().chain([("pvcd.toml".to_owned(), settings)]);
    HostDescription { files: files.collect() }
}

/// Comments may have anything.
fn without_secrets(config: &str) -> String {
    let plain = config.parse::<toml::Table>().map(|table| table.to_string()).unwrap_or_default();
    let line = |line: &str| {
        if line.contains('@') { "# a setting with a password\n".to_owned() } else { format!("{line}\n") }
    };
    plain.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn comments_and_passwords_are_left_out() {
        let shown = super::without_secrets("node = 'hv1' # secret\nimage_proxy = 'http://u:secret@proxy'\n");
        assert!(shown.contains("hv1") && !shown.contains("secret"), "{shown}");
    }
}
