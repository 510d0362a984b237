//! Checks the settings with which the cluster reaches servers outside: URLs, proxies and CAs.

use pvc_model::Rejection;

use super::refuse::FieldPath;

const URL_BYTES_MAX: usize = 2048;
const CA_BYTES_MAX: usize = 32 << 10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    /// In small letters.
    pub scheme: String,
    /// With its port.
    pub host: String,
    pub path: String,
}

impl Url {
    /// A refusal never repeats the text, because a URL may be a secret.
    pub fn parse(at: &FieldPath<'_>, text: &str, schemes: &[&str]) -> Result<Self, Rejection> {
        at.at_most(text.len(), URL_BYTES_MAX, "bytes")?;
        let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
        let (scheme, (host, path)) =
            (scheme.to_ascii_lowercase(), rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len())));
        if !schemes.contains(&scheme.as_str()) {
            return Err(at.refuse("bad-url", format_args!("must begin with {}://", schemes.join(":// or "))));
        }
        if host.contains('@') {
            return Err(at.refuse("bad-url", "can't contain a user or a password"));
        }
        let is_host =
            !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "._-:[]".contains(c));
        if !is_host || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
            return Err(at.refuse("bad-url", "must have a host, and only ASCII characters without blanks"));
        }
        let port = host.rsplit_once(':').map(|(_, port)| port).filter(|port| !port.ends_with(']'));
        if port.is_some_and(|port| !matches!(port.parse::<u16>(), Ok(1..))) {
            return Err(at.refuse("bad-url", "must have a port from 1 to 65535"));
        }
        Ok(Url { scheme, host: host.to_owned(), path: path.to_owned() })
    }

    /// HTTPS, or HTTP that stays on the host.
    pub fn secure(at: &FieldPath<'_>, text: &str) -> Result<Self, Rejection> {
        let url = Url::parse(at, text, &["https", "http"])?;
        let host = url
            .host
            .rsplit_once(':')
            .filter(|(_, port)| !port.ends_with(']'))
            .map_or(&*url.host, |(host, _)| host);
        if url.scheme == "http" && !matches!(host, "127.0.0.1" | "localhost" | "[::1]") {
            return Err(at.refuse("bad-url", "must begin with https://"));
        }
        Ok(url)
    }

    pub fn server(&self) -> String {
        format!("{}://{}", self.scheme, self.host)
    }

    pub fn whole(&self) -> String {
        self.server() + &self.path
    }
}

pub(super) fn proxy(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    if text.trim().is_empty() {
        Ok(String::new())
    } else {
        Ok(Url::parse(&at.field("proxy"), text, &["http", "https"])?.server())
    }
}

pub(super) fn ca(at: &FieldPath<'_>, pem: &str) -> Result<String, Rejection> {
    let (at, pem) = (at.field("ca_pem"), pem.trim());
    at.at_most(pem.len(), CA_BYTES_MAX, "bytes")?;
    if !pem.is_empty() && !pem.contains("-----BEGIN CERTIFICATE-----") || pem.contains("PRIVATE KEY") {
        return Err(at.refuse("bad-text", "must have certificates in PEM format, and no key"));
    }
    Ok(pem.to_owned())
}

/// One line without blanks at its ends.
pub(super) fn line(at: &FieldPath<'_>, text: &str) -> Result<String, Rejection> {
    at.at_most(text.len(), 256, "bytes")?;
    if text.trim().contains(char::is_control) {
        return Err(at.refuse("bad-text", "must be one line, without control characters"));
    }
    Ok(text.trim().to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn plain_http_stays_on_the_host() {
        let is_secure = |text| Url::secure(&FieldPath::new("x"), text).is_ok();
        assert!(
            [" HTTPS://id.example.org/a ", "http://127.0.0.1:80/x", "http://[::1]"]
                .into_iter()
                .all(is_secure)
        );
        let others = [
            "http://localhost.example.org",
            "http://127.0.0.1:80@example.org",
            "file:///etc/passwd",
            "https://",
            "https://a/b c",
        ];
        assert!(!others.into_iter().any(is_secure));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn what_is_accepted_is_printable_and_parsed_again(text in "(?s)(https://)?[a-c@:/?#. \n\"ä]{0,12}") {
            if let Ok(url) = Url::parse(&FieldPath::new("x"), &text, &["https"]) {
                prop_assert!(url.whole().bytes().all(|byte| byte.is_ascii_graphic()) && !url.server()[8..].contains(['@', '/', '?']));
                prop_assert_eq!(Url::parse(&FieldPath::new("x"), &url.whole(), &["https"]), Ok(url));
            }
        }
    }
}
