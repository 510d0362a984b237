//! One HTTP request, by ureq. It blocks.

use std::io::Read as _;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use pvc_coordinator::outside::{OutsideAnswer, OutsideError, OutsideRequest};
use ureq::tls::{RootCerts, TlsConfig, TlsProvider};
use ureq::{Agent, Proxy};

use super::{CONNECT_TIMEOUT, certificates, first_hop};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
const ANSWER_BYTES_MAX: u64 = 1 << 20;
const SYSTEM_CAS: &str = "/etc/ssl/certs/ca-certificates.crt";

pub(super) fn send(request: &OutsideRequest) -> Result<OutsideAnswer, OutsideError> {
    exchange(request).map_err(|error| match error {
        // These may quote the URL.
        ureq::Error::BadUri(_) | ureq::Error::Http(_) => {
            OutsideError::failed("the URL or a header is not valid")
        }
        other => OutsideError::failed(other),
    })
}

fn exchange(request: &OutsideRequest) -> Result<OutsideAnswer, ureq::Error> {
    let method = if request.body.is_some() { "POST" } else { "GET" };
    let mut head = ureq::http::Request::builder().method(method).uri(&request.url);
    for (name, value) in request.headers.iter().filter_map(|header| header.split_once(':')) {
        // As text, only ASCII would be accepted.
        head = head.header(name, value.trim().as_bytes());
    }
    if let Some((user, password)) = &request.login {
        head =
            head.header("Authorization", format!("Basic {}", STANDARD.encode(format!("{user}:{password}"))));
    }
    let agent = agent(request)?;
    let mut answer = match &request.body {
        Some(body) => agent.run(head.body(body.as_slice())?)?,
        None => agent.run(head.body(())?)?,
    };
    // The status says whether the server has accepted the request, even if the body breaks off or never ends.
    let mut body = Vec::new();
    drop(answer.body_mut().as_reader().take(ANSWER_BYTES_MAX).read_to_end(&mut body));
    Ok(OutsideAnswer { status: answer.status().as_u16(), body })
}

fn agent(request: &OutsideRequest) -> Result<Agent, ureq::Error> {
    let roots = match request.ca_pem.as_str() {
        "" => RootCerts::PlatformVerifier,
        private => {
            let system = std::fs::read(SYSTEM_CAS).unwrap_or_default();
            RootCerts::from(certificates(&system).chain(certificates(private.as_bytes())))
        }
    };
    let proxy = request.proxy.split_once("://").map(|(scheme, _)| {
        let login =
            if request.proxy_login.is_empty() { String::new() } else { format!("{}@", request.proxy_login) };
        Proxy::new(&format!("{scheme}://{login}{}", first_hop("", &request.proxy)))
    });
    let config = Agent::config_builder()
        .tls_config(TlsConfig::builder().provider(TlsProvider::NativeTls).root_certs(roots).build())
        .proxy(proxy.transpose()?)
        .user_agent("pvcd")
        .max_redirects(0)
        .http_status_as_error(false)
        .timeout_connect(Some(CONNECT_TIMEOUT))
        .timeout_global(Some(REQUEST_TIMEOUT));
    Ok(config.build().into())
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_header_may_have_letters_outside_ascii() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let mut stream = listener.accept().unwrap().0;
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
            head
        });
        let headers = vec!["Title: Störung".to_owned()];
        send(&OutsideRequest { url, headers, ..OutsideRequest::default() }).unwrap();
        let head = server.join().unwrap();
        assert!(head.contains(&"title: Störung".to_owned()), "{head:?}");
    }

    #[test]
    fn the_status_counts_whatever_becomes_of_the_body() {
        for sent in [1, 2 * ANSWER_BYTES_MAX as usize] {
            let listener = TcpListener::bind("127.0.0.1:0").unwrap();
            let url = format!("http://{}/", listener.local_addr().unwrap());
            let server = std::thread::spawn(move || {
                let mut stream = listener.accept().unwrap().0;
                BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty).unwrap();
                stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n").unwrap();
                drop(stream.write_all(&vec![b'x'; sent]));
            });
            assert_eq!(send(&OutsideRequest { url, ..OutsideRequest::default() }).unwrap().status, 200);
            server.join().unwrap();
        }
    }
}
