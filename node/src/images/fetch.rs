//! Fetches files by http and https, with curl.
//!
//! Users of the cluster choose the addresses, and the node asks for them from inside the site. So it never asks itself,
//! the cluster's hosts, or link-local addresses, behind which clouds offer their secrets. This holds for each address to
//! which a server sends it on. curl connects only to the addresses that were checked, unless a proxy
//! looks the name up again.

use std::net::{IpAddr, Ipv6Addr};
use std::time::Duration;

use http::Uri;
use pvc_process::{Cmd, CmdError, Exit};

use super::intake::Intake;
use super::{Job, bad, sandbox};
use crate::storage::StorageError;

const FORWARDS_MAX: usize = 10;
/// What curl takes for an http proxy without a port.
const PROXY_PORT: u16 = 1080;
/// How often in a row a connection may break without any progress.
const TRIES: u32 = 5;
/// It doubles with each try, so a server has about a minute to come back.
const FIRST_PAUSE: Duration = Duration::from_secs(2);
/// How often a download that can't be continued begins again.
const RESTARTS_MAX: u32 = 3;
/// Begins the line with the response's code and the address to which it forwards.
const RESPONSE: &str = "response ";
/// curl writes a line `NAME=VALUE` for each.
const HEADERS: [&str; 4] = ["last-modified", "etag", "content-length", "content-range"];
/// curl's code for a response of 400 or more.
const HTTP_ERROR: i32 = 22;
/// Its code for a response that does not begin at the offset.
const RANGE_ERROR: i32 = 33;
/// curl's codes for connections that broke: an error of HTTP/2, part of the file, timeout, nothing received, sending failed,
/// receiving failed, a stream of HTTP/2 was reset.
const BROKEN: [i32; 7] = [16, 18, 28, 52, 55, 56, 92];
/// Its codes for a failed connect and a failed TLS handshake. Before the first byte, they mean a wrong address.
const UNREACHABLE: [i32; 2] = [7, 35];

const NO_RANGES: &str = "the server does not send the rest";
const NO_LENGTH: &str = "the server does not say how long the file is";
const NO_VERSION: &str = "the server gives neither Last-Modified nor an ETag, \
                          so only --sha256 could show that the rest is of the same file";

/// What an address has given.
enum Outcome {
    Complete,
    Forwarded(String),
    /// A part of the file, with the reason why it can't be continued.
    Partial(&'static str),
}

/// What curl reports of a response.
struct Response {
    /// 0: there was none.
    code: u16,
    location: String,
    /// The HTTP validator: Last-Modified, or else the ETag.
    version: Option<String>,
    /// Of the whole file, also if the response has only a range of it.
    file_bytes: Option<u64>,
}

impl Response {
    fn of(output: &str) -> Self {
        let header = |name: &str| {
            let value = output.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
            value.map(str::trim).filter(|value| !value.is_empty())
        };
        let [modified, tag, length, range] = HEADERS.map(header);
        let status = output.lines().find_map(|line| line.strip_prefix(RESPONSE)).unwrap_or_default().trim();
        let (code, location) = status.split_once(' ').unwrap_or((status, ""));
        let file_bytes = range.map_or(length, |range| range.rsplit('/').next());
        Response {
            code: code.parse().unwrap_or_default(),
            location: location.to_owned(),
            // The time goes before the ETag, which may differ among the servers behind one address.
            version: modified.or(tag).map(str::to_owned),
            file_bytes: file_bytes.and_then(|digits| digits.parse().ok()),
        }
    }
}

/// Starts from the beginning, because the server's file may have changed since an earlier attempt.
pub(super) async fn fetch<'a>(job: &Job<'a>) -> Result<Intake<'a>, StorageError> {
    let mut url = job.import.url.clone();
    let mut forwards = 0;
    let mut restarts = 0;
    loop {
        let mut intake = Intake::new(job.new, 0, job.import.raw);
        match get(&url, &mut intake, job, restarts > 0).await? {
            Outcome::Complete => return Ok(intake),
            Outcome::Forwarded(next) if forwards < FORWARDS_MAX => {
                url = next;
                forwards += 1;
            }
            Outcome::Forwarded(_) => {
                return Err(bad(format!("the server forwards more than {FORWARDS_MAX} times")));
            }
            Outcome::Partial(_) if restarts < RESTARTS_MAX => {
                // An address to which a server forwards may be valid only once.
                url.clone_from(&job.import.url);
                forwards = 0;
                restarts += 1;
            }
            Outcome::Partial(why) => return Err(bad(format!("its download keeps breaking, and {why}"))),
        }
        intake.pause().await?;
    }
}

async fn get(
    url: &str,
    intake: &mut Intake<'_>,
    job: &Job<'_>,
    is_restart: bool,
) -> Result<Outcome, StorageError> {
    let route = route(url, job.proxy, job.own_addresses).await?;
    let has_checksum = !job.import.sha256.is_empty()
        || job.import.checksums.iter().any(|sum| sum.offset == 0 && sum.length == 0);
    let mut tries = 0;
    let mut version: Option<String> = None;
    let mut file_bytes: Option<u64> = None;
    loop {
        let offset = intake.state().written.bytes;
        let has_begun = is_restart || offset > 0;
        let ended = intake.pipe(curl(&route, url, offset), "fetching").await?;
        let response = match &ended {
            Ok(output) => Response::of(&output.stderr_text()),
            Err(error) => Response::of(error.tail()),
        };
        let written = intake.state().written.bytes;
        let has_grown = written > offset;
        let is_content = (200..300).contains(&response.code);
        if has_grown
            && is_content
            && (contradicts(&mut version, response.version.clone())
                || contradicts(&mut file_bytes, response.file_bytes)
                || file_bytes.is_some_and(|announced| written > announced))
        {
            return Err(bad("the server has replaced it during the download"));
        }
        // A server may send less than the range that it was asked for.
        let is_whole = file_bytes.is_none_or(|announced| written == announced);
        let may_join = has_checksum || response.version.is_some();
        match ended {
            Ok(_) if offset > 0 && !(has_grown && is_content) => return Ok(Outcome::Partial(NO_RANGES)),
            Ok(_) if !is_content && response.location.is_empty() => {
                return Err(bad(format!("the server answered with the code {}", response.code)));
            }
            Ok(_) if !is_content => return Ok(Outcome::Forwarded(response.location)),
            Ok(_) if response.code == 206 && offset == 0 && file_bytes.is_none() => {
                return Err(bad("the server has sent a part of it, without its length"));
            }
            Ok(_) if offset > 0 && file_bytes.is_none() => return Ok(Outcome::Partial(NO_LENGTH)),
            Ok(_) if is_whole && (offset == 0 || may_join) => return Ok(Outcome::Complete),
            Err(error) if matches!(error.exit(), Some(Exit::Code(RANGE_ERROR))) => {
                return Ok(Outcome::Partial(NO_RANGES));
            }
            // A signed address, to which a server has forwarded, expires.
            Err(_) if offset > 0 && response.code == 403 => return Ok(Outcome::Partial(NO_RANGES)),
            Err(error) if !is_broken(&error, has_begun) || !has_grown && tries == TRIES => {
                let why = error.tail().lines().find(|line| !line.starts_with(RESPONSE));
                return Err(bad(format!("it can't be fetched: {}", why.unwrap_or(&error.to_string()))));
            }
            _ if has_grown && !is_content => return Ok(Outcome::Partial(NO_RANGES)),
            _ if has_grown && !may_join => return Ok(Outcome::Partial(NO_VERSION)),
            _ if has_grown => tries = 0,
            _ => {
                if has_begun {
                    tokio::time::sleep(FIRST_PAUSE * 2_u32.pow(tries)).await;
                }
                tries += 1;
            }
        }
    }
}

/// Keeps the first value that a response has stated.
fn contradicts<T: PartialEq>(known: &mut Option<T>, stated: Option<T>) -> bool {
    if known.is_none() {
        *known = stated;
        return false;
    }
    stated.is_some() && *known != stated
}

/// `has_begun`: earlier connections have brought a part of the file.
fn is_broken(error: &CmdError, has_begun: bool) -> bool {
    let Some(Exit::Code(code)) = error.exit() else { return false };
    // That is how a proxy or a load balancer says that the server is away.
    let is_away = code == HTTP_ERROR && matches!(Response::of(error.tail()).code, 408 | 429 | 500..);
    BROKEN.contains(&code) || has_begun && (UNREACHABLE.contains(&code) || is_away)
}

/// curl's options for where it connects. It can't look names up in its sandbox.
async fn route(url: &str, proxy: Option<&str>, own: &[IpAddr]) -> Result<Vec<String>, StorageError> {
    let server = Place::of(url)?;
    let addresses = server.addresses().await;
    if let Some(address) = addresses.iter().flatten().find(|address| is_refused(**address, own)) {
        return Err(bad(format!(
            "nothing is fetched from {address}: it belongs to this cluster or its hosts"
        )));
    }
    let (first_hop, addresses) = match proxy {
        None => (server, addresses?),
        // Behind a proxy, hosts often can't look up outside names.
        Some(proxy) => {
            let proxy = Place::with_http_port(proxy, PROXY_PORT)
                .map_err(|_| bad("image_proxy in pvcd.toml must be like http://proxy:3128"))?;
            let addresses = proxy.addresses().await?;
            (proxy, addresses)
        }
    };
    let mut options = vec!["--proxy".to_owned(), proxy.unwrap_or_default().to_owned()];
    if first_hop.ip().is_none() {
        if addresses.is_empty() {
            return Err(bad(format!("{} has no address", first_hop.host)));
        }
        let written =
            |address: &IpAddr| if address.is_ipv6() { format!("[{address}]") } else { address.to_string() };
        let all = addresses.iter().map(written).collect::<Vec<_>>().join(",");
        options.extend(["--resolve".to_owned(), format!("{}:{}:{all}", first_hop.host, first_hop.port)]);
    }
    Ok(options)
}

fn curl(route: &[String], url: &str, offset: u64) -> Cmd {
    let headers = HEADERS.map(|name| format!("{name}=%header{{{name}}}\n")).concat();
    let mut cmd = sandbox::fetching("curl")
        .args(["--disable", "--globoff", "--silent", "--show-error", "--fail", "--noproxy", ""])
        .args(route)
        .args([
            "--proto",
            "=http,https",
            "--connect-timeout",
            "20",
            "--speed-limit",
            "1000",
            "--speed-time",
            "60",
        ])
        .args([
            "--write-out",
            &["%{stderr}", RESPONSE, "%{http_code} %{redirect_url}\n", headers.as_str()].concat(),
        ]);
    if offset > 0 {
        cmd = cmd.args(["--continue-at", &offset.to_string()]);
    }
    cmd.args(["--", url])
}

/// Host and port of an address.
#[derive(Debug, PartialEq, Eq)]
struct Place {
    host: String,
    port: u16,
}

impl Place {
    fn of(url: &str) -> Result<Self, StorageError> {
        Place::with_http_port(url, 80)
    }

    fn with_http_port(url: &str, http_port: u16) -> Result<Self, StorageError> {
        let wrong = || bad("its address must begin with http:// or https:// and name a server");
        let uri: Uri = url.parse().map_err(|_| wrong())?;
        let usual = match uri.scheme_str() {
            Some("http") => http_port,
            Some("https") => 443,
            _ => return Err(wrong()),
        };
        let host = uri.host().filter(|host| !host.is_empty()).ok_or_else(wrong)?;
        Ok(Place { host: host.to_owned(), port: uri.port_u16().unwrap_or(usual) })
    }

    /// The address itself, if the host is given as one.
    fn ip(&self) -> Option<IpAddr> {
        self.host.trim_start_matches('[').trim_end_matches(']').parse().ok()
    }

    async fn addresses(&self) -> Result<Vec<IpAddr>, StorageError> {
        if let Some(address) = self.ip() {
            return Ok(vec![address]);
        }
        let found = tokio::net::lookup_host((self.host.as_str(), self.port)).await;
        let found = found.map_err(|error| bad(format!("{} has no address: {error}", self.host)))?;
        Ok(found.map(|address| address.ip()).collect())
    }
}

fn is_refused(address: IpAddr, own: &[IpAddr]) -> bool {
    let plain = address.to_canonical();
    let special = match plain {
        IpAddr::V4(v4) => {
            let this_network = v4.octets()[0] == 0;
            v4.is_loopback() || v4.is_link_local() || v4.is_multicast() || v4.is_broadcast() || this_network
        }
        IpAddr::V6(v6) => {
            v6.is_loopback()
                || v6.is_unspecified()
                || v6.is_multicast()
                || v6.is_unicast_link_local()
                || hidden_v4(v6).is_some_and(|v4| is_refused(v4, own))
        }
    };
    special || own.iter().any(|own| own.to_canonical() == plain)
}

/// The IPv4 address to which a translator sends: 64:ff9b::/96 (RFC 6052), 2002::/16 (RFC 3056), ::/96 (RFC 4291).
fn hidden_v4(address: Ipv6Addr) -> Option<IpAddr> {
    let [a, b, c, d, e, f, g, h] = address.segments();
    let (high, low) = match (a, b, [c, d, e, f]) {
        (0x64, 0xff9b, [0, 0, 0, 0]) | (0, 0, [0, 0, 0, 0]) => (g, h),
        (0x2002, _, _) => (b, c),
        _ => return None,
    };
    Some(IpAddr::V4((u32::from(high) << 16 | u32::from(low)).into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_nothing_is_fetched_from() {
        let own = ["192.0.2.7".parse().expect("an address")];
        for refused in [
            "127.0.0.1",
            "127.8.0.1",
            "0.0.0.0",
            "169.254.169.254",
            "255.255.255.255",
            "224.0.0.1",
            "192.0.2.7",
            "::1",
            "::",
            "fe80::1",
            "ff02::1",
            "::ffff:127.0.0.1",
            "::ffff:192.0.2.7",
            "64:ff9b::169.254.169.254",
            "2002:7f00:1::",
            "::127.0.0.1",
        ] {
            assert!(is_refused(refused.parse().expect("an address"), &own), "{refused}");
        }
        for allowed in ["192.0.2.8", "10.0.0.1", "2001:db8::1", "fd00::1", "64:ff9b::10.0.0.1"] {
            assert!(!is_refused(allowed.parse().expect("an address"), &own), "{allowed}");
        }
    }

    #[tokio::test]
    async fn a_proxy_gets_the_request_unless_the_server_is_refused() {
        use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let proxy = format!("http://{}", listener.local_addr().expect("bound"));
        assert!(route("http://127.0.0.1/a", Some(&proxy), &[]).await.is_err());
        let url = "http://192.0.2.1/a.img?filter[os]={a}";
        let options = route(url, Some(&proxy), &[]).await.expect("allowed");
        let serve = async {
            let (mut stream, _) = listener.accept().await.expect("curl connects");
            let mut request = vec![0; 4096];
            let length = stream.read(&mut request).await.expect("a request");
            assert!(request[..length].starts_with(format!("GET {url} ").as_bytes()));
            stream
                .write_all(b"HTTP/1.1 200 OK\r\nETag: a1\r\nContent-Length: 4\r\n\r\ndisk")
                .await
                .expect("sent");
        };
        let timeout = Duration::from_secs(30);
        let fetch = curl(&options, url, 0);
        let (output, served) = tokio::join!(fetch.run(timeout), tokio::time::timeout(timeout, serve));
        let output = output.expect("fetched");
        assert_eq!(output.stdout_text(), "disk");
        assert_eq!(Response::of(&output.stderr_text()).version.as_deref(), Some("a1"));
        served.expect("the proxy was used");
    }

    #[tokio::test]
    async fn a_proxy_is_resolved_for_the_port_that_curl_takes() {
        for (proxy, place) in
            [("http://localhost", "localhost:1080:"), ("http://localhost:80", "localhost:80:")]
        {
            let options = route("http://192.0.2.1/a", Some(proxy), &[]).await.expect("allowed");
            assert!(options.iter().any(|option| option.starts_with(place)), "{options:?}");
        }
    }

    #[tokio::test]
    async fn which_failures_of_curl_are_tried_again() {
        for (code, expected) in [(92, [true, true]), (7, [false, true]), (22, [false, false])] {
            let ended =
                Cmd::new("sh").arg("-c").arg(format!("exit {code}")).run(Duration::from_secs(60)).await;
            let Err(error) = ended else { panic!("it has succeeded") };
            assert_eq!([false, true].map(|has_begun| is_broken(&error, has_begun)), expected, "{code}");
        }
    }

    #[test]
    fn servers_and_their_ports() {
        let place = |url| Place::of(url).map(|place| format!("{} {}", place.host, place.port));
        assert_eq!(place("https://images.example/a.img").expect("right"), "images.example 443");
        assert_eq!(place("http://[2001:db8::1]:8080/a").expect("right"), "[2001:db8::1] 8080");
        for wrong in ["ftp://images.example/a", "file:///etc/passwd", "images.example", "http://", ""] {
            assert!(place(wrong).is_err(), "{wrong}");
        }
    }
}
