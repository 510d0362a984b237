//! Sends mail and HTTP requests by `curl`. Other servers often have only TLS 1.2, which the cluster's own TLS refuses.
//!
//! What must never happen here: a secret is in an argument or on a disk; a user's text becomes an option of curl.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use pvc_coordinator::outside::{Outside, OutsideAnswer, OutsideRequest};
use pvc_process::Cmd;
use rustix::fs::{MemfdFlags, memfd_create};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

const CONNECT_SECONDS: u64 = 5;
const REQUEST_SECONDS: u64 = 15;
const ANSWER_BYTES_MAX: usize = 1 << 20;

pub struct Curl {
    /// How this host introduces itself to a mail server.
    pub host: String,
}

/// A file in memory that curl can open by its path.
fn in_memory(content: &[u8], kept: &mut Vec<File>) -> io::Result<String> {
    let mut file = File::from(memfd_create("request", MemfdFlags::CLOEXEC)?);
    file.write_all(content)?;
    let path = format!("/proc/{}/fd/{}", std::fs::read_link("/proc/self")?.display(), file.as_raw_fd());
    kept.push(file);
    Ok(path)
}

fn line(option: &str, value: &str) -> String {
    let quoted = value.replace('\\', "\\\\").replace('"', "\\\"").replace(char::is_control, " ");
    format!("{option} = \"{quoted}\"\n")
}

impl Curl {
    fn config(&self, request: &OutsideRequest, kept: &mut Vec<File>) -> io::Result<String> {
        let OutsideRequest { url, headers, body, login, ca_pem, proxy, envelope } = request;
        let body = body.as_ref().map(|body| in_memory(body, kept)).transpose()?;
        let mut lines: Vec<String> = headers.iter().map(|header| line("header", header)).collect();
        lines.extend(login.iter().map(|(user, password)| line("user", &format!("{user}:{password}"))));
        lines.push(if proxy.is_empty() { line("noproxy", "*") } else { line("proxy", proxy) });
        if !ca_pem.is_empty() {
            lines.push(line("cacert", &in_memory(ca_pem.as_bytes(), kept)?));
        }
        if let Some(envelope) = envelope {
            // The path of the URL is the name in EHLO.
            let server = url.trim_end_matches('/');
            let has_path = server.matches('/').count() > 2;
            lines.push(line(
                "url",
                &if has_path { server.to_owned() } else { format!("{server}/{}", self.host) },
            ));
            lines.extend([line("proto", "=smtp,smtps"), line("mail-from", &envelope.from)]);
            lines.extend(envelope.to.iter().map(|to| line("mail-rcpt", to)));
            lines.extend(body.map(|path| line("upload-file", &path)));
            lines.extend((!envelope.needs_all).then(|| "mail-rcpt-allowfails\n".to_owned()));
            lines.extend(envelope.needs_tls.then(|| "ssl-reqd\n".to_owned()));
        } else {
            lines.extend([line("url", url), line("proto", "=http,https"), line("user-agent", "pvcd")]);
            lines.extend(body.map(|path| line("data-binary", &format!("@{path}"))));
        }
        Ok(lines.concat())
    }
}

#[async_trait]
impl Outside for Curl {
    async fn send(&self, request: OutsideRequest) -> Result<OutsideAnswer, String> {
        let mut kept = Vec::new();
        let config = self.config(&request, &mut kept).map_err(|error| error.to_string())?;
        let curl = Cmd::new("curl")
            .args(["--disable", "--silent", "--show-error", "--globoff", "--config", "-"])
            .args([
                "--connect-timeout",
                &CONNECT_SECONDS.to_string(),
                "--max-time",
                &REQUEST_SECONDS.to_string(),
            ])
            .args(["--write-out", "\n%{response_code}"])
            .secret_stdin(config)
            .output_bytes_max(ANSWER_BYTES_MAX)
            .accept_codes(0..=255);
        let output = curl.run(Duration::from_secs(REQUEST_SECONDS + 2)).await;
        // The error of a command may quote its output.
        let output = output.map_err(|_| "curl did not run, or the answer is larger than 1 MiB".to_owned())?;
        if output.code != 0 {
            let error = output.stderr_text();
            let first = error.lines().next().unwrap_or_default();
            return Err(first.split_once(") ").map_or(first, |(_, text)| text).to_owned());
        }
        let text = output.stdout_text();
        let (body, status) = text.rsplit_once('\n').unwrap_or_default();
        Ok(OutsideAnswer { status: status.parse().unwrap_or(0), body: body.into() })
    }

    async fn connects(&self, server: &str, proxy: &str) -> bool {
        let connect = async {
            let addresses = lookup_host(first_hop(server, proxy)).await.ok()?;
            let attempts: FuturesUnordered<_> = addresses.map(TcpStream::connect).collect();
            Some(attempts.any(async |attempt| attempt.is_ok()).await)
        };
        timeout(Duration::from_secs(CONNECT_SECONDS), connect).await == Ok(Some(true))
    }
}

/// HOST:PORT, with curl's default ports.
fn first_hop(server: &str, proxy: &str) -> String {
    let url = if proxy.is_empty() { server } else { proxy };
    let (scheme, host) = url.split_once("://").unwrap_or_default();
    let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
    let port = match scheme {
        _ if has_port => return host.to_owned(),
        "https" => 443,
        _ if !proxy.is_empty() => 1080,
        "smtp" => 25,
        "smtps" => 465,
        _ => 80,
    };
    format!("{host}:{port}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_first_hop_has_a_port() {
        for [server, proxy, hop] in [
            ["smtp://mail", "", "mail:25"],
            ["smtps://[fd00::1]", "", "[fd00::1]:465"],
            ["http://[fd00::1]:81", "", "[fd00::1]:81"],
            ["https://hook", "http://proxy", "proxy:1080"],
        ] {
            assert_eq!(super::first_hop(server, proxy), hop);
        }
    }

    #[test]
    fn a_value_stays_one_value() {
        assert_eq!(super::line("user", "a\"\nurl = \\"), "user = \"a\\\" url = \\\\\"\n");
    }
}
