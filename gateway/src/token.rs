//! Finds the caller's token in a request, and checks its format. The coordinators check whether it is valid.

use http::header::{AUTHORIZATION, COOKIE, HOST, ORIGIN, SEC_WEBSOCKET_PROTOCOL};
use http::{HeaderMap, HeaderValue};
use pvc_identity::ApiToken;

use crate::failure::{Failure, RULE_FORM};

/// A browser can't set headers for a WebSocket. So it sends its token as a subprotocol `bearer.<token>`.
pub const SUBPROTOCOL_PREFIX: &str = "bearer.";

/// With this prefix, browsers let no other host set the cookie.
pub const COOKIE_NAME: &str = "__Host-pvc";

/// Browsers send a cookie to every port of a host, also to a VM behind a port forward. So a page names random bytes that only it
/// has, in hexadecimal, and the cookie has the token XOR these bytes.
const MASK_HEADER: &str = "pvc-session-mask";
/// The same for a WebSocket.
const MASK_SUBPROTOCOL_PREFIX: &str = "mask.";

fn subprotocol<'h>(headers: &'h HeaderMap, prefix: &str) -> Option<&'h str> {
    let offered = headers.get_all(SEC_WEBSOCKET_PROTOCOL).iter().filter_map(|value| value.to_str().ok());
    offered.flat_map(|value| value.split(',')).map(str::trim).find(|protocol| protocol.starts_with(prefix))
}

/// A browser closes a WebSocket unless the server selects one of its subprotocols.
pub fn mask_subprotocol(headers: &HeaderMap) -> Option<&str> {
    subprotocol(headers, MASK_SUBPROTOCOL_PREFIX)
}

fn mask(headers: &HeaderMap) -> Option<&[u8]> {
    let offered = || Some(mask_subprotocol(headers)?.strip_prefix(MASK_SUBPROTOCOL_PREFIX)?.as_bytes());
    headers.get(MASK_HEADER).map(HeaderValue::as_bytes).or_else(offered)
}

/// None: the mask is not hexadecimal, or too short.
fn xor(bytes: &[u8], mask: &[u8]) -> Option<Vec<u8>> {
    let mask = hex::decode(mask).ok().filter(|mask| mask.len() >= bytes.len())?;
    Some(bytes.iter().zip(mask).map(|(byte, mask)| byte ^ mask).collect())
}

/// What the cookie holds for a sign-in with these headers.
pub fn cookie_value(headers: &HeaderMap, token: &str) -> Result<String, Failure> {
    let Some(mask) = mask(headers) else { return Ok(token.to_owned()) };
    let masked = xor(token.as_bytes(), mask).map(hex::encode);
    masked.ok_or_else(|| Failure::invalid(RULE_FORM, "Pvc-Session-Mask must be 64 bytes, in hexadecimal"))
}

fn unmasked(headers: &HeaderMap, cookie: &str) -> Result<String, Failure> {
    let Some(mask) = mask(headers) else { return checked(cookie) };
    let token = hex::decode(cookie).ok().and_then(|masked| String::from_utf8(xor(&masked, mask)?).ok());
    let token = token.filter(|token| token.parse::<ApiToken>().is_ok());
    token.ok_or_else(|| Failure::unauthenticated("the cookie is not from this page's sign-in"))
}

/// Whether a browser says that one of the gateway's own pages has sent the request. A WebSocket has only an `Origin`.
pub fn is_same_origin(headers: &HeaderMap) -> bool {
    let text = |name: &str| headers.get(name).and_then(|value| value.to_str().ok());
    match (text("sec-fetch-site"), text(ORIGIN.as_str()).and_then(|origin| origin.split_once("://"))) {
        (Some(site), _) => site == "same-origin",
        (None, Some((_, host))) => text(HOST.as_str()) == Some(host),
        (None, None) => false,
    }
}

/// Browsers also send the cookie for pages on other ports and neighbouring hosts. It does not count then.
fn of_cookie(headers: &HeaderMap) -> Result<String, Failure> {
    let cookies =
        headers.get_all(COOKIE).iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    let mut cookies = cookies.filter_map(|cookie| str::from_utf8(cookie).ok()?.trim().split_once('='));
    match cookies.find(|(name, _)| *name == COOKIE_NAME) {
        Some((_, cookie)) if is_same_origin(headers) => unmasked(headers, cookie),
        Some(_) => Err(Failure::unauthenticated(
            "the cookie counts only for the web interface's own requests; a reverse proxy must pass the \
                 Host header on, with its port",
        )),
        None if headers.contains_key("x-api-key") => Err(Failure::unauthenticated(
            "X-Api-Key belongs to the API of the Python PVC, which this is not: see python-pvc.md in the manual",
        )),
        None => Err(Failure::unauthenticated("there is no token")),
    }
}

/// The token of `Authorization: Bearer <token>`, or else of the cookie. A malformed one is refused here.
pub fn of_headers(headers: &HeaderMap) -> Result<String, Failure> {
    if !headers.contains_key(AUTHORIZATION) {
        return of_cookie(headers);
    }
    let mut values = headers.get_all(AUTHORIZATION).iter();
    let (Some(value), None) = (values.next(), values.next()) else {
        return Err(Failure::unauthenticated("there is no token"));
    };
    let text =
        value.to_str().map_err(|_| Failure::unauthenticated("the Authorization header is not text"))?;
    let token = match text.split_once(' ') {
        Some((scheme, token)) if scheme.eq_ignore_ascii_case("bearer") => token.trim(),
        _ => return Err(Failure::unauthenticated("the Authorization header is not `Bearer <token>`")),
    };
    checked(token)
}

/// Like [`of_headers`], for a WebSocket: without that header, the subprotocol `bearer.<token>` is used.
pub fn of_websocket(headers: &HeaderMap) -> Result<String, Failure> {
    if headers.contains_key(AUTHORIZATION) {
        return of_headers(headers);
    }
    let token =
        subprotocol(headers, SUBPROTOCOL_PREFIX).and_then(|offer| offer.strip_prefix(SUBPROTOCOL_PREFIX));
    token.map_or_else(|| of_cookie(headers), checked)
}

/// The public part of a token, for logs: `pvct1.k3j9x2ab`.
pub fn public_part(token: &str) -> &str {
    token.rsplit_once('.').map_or("", |(public, _)| public)
}

fn checked(token: &str) -> Result<String, Failure> {
    match token.parse::<ApiToken>() {
        Ok(_) => Ok(token.to_owned()),
        Err(error) => Err(Failure::unauthenticated(error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        let mut map = HeaderMap::new();
        for (name, value) in pairs {
            map.append(*name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
        }
        map
    }

    #[test]
    fn finds_the_token() {
        let token = ApiToken::generate().expose();
        for value in [format!("Bearer {token}"), format!("bearer {token}"), format!("BEARER  {token} ")] {
            assert_eq!(of_headers(&headers(&[("authorization", &value)])).unwrap(), token, "{value}");
        }
        let offered = format!("pvc.console, bearer.{token}");
        assert_eq!(of_websocket(&headers(&[("sec-websocket-protocol", &offered)])).unwrap(), token);
        assert_eq!(public_part(&token), &token[..14]);
    }

    #[test]
    fn the_cookie_counts_only_for_our_own_pages() {
        let cookie = format!("other=ä; __Host-pvc={}", ApiToken::generate().expose());
        for (from, counts) in [
            (("sec-fetch-site", "same-origin"), true),
            (("origin", "https://pvc:7370"), true),
            (("sec-fetch-site", "same-site"), false),
            (("sec-fetch-site", "none"), false),
            (("origin", "https://pvc:8080"), false),
            (("origin", "null"), false),
            (("accept", "*/*"), false),
        ] {
            let sent = headers(&[("cookie", &cookie), ("host", "pvc:7370"), from]);
            assert_eq!(
                (of_headers(&sent).is_ok(), of_websocket(&sent).is_ok()),
                (counts, counts),
                "{from:?}"
            );
        }
    }

    #[test]
    fn a_masked_cookie_counts_only_with_its_mask() {
        let token = ApiToken::generate().expose();
        let mask = hex::encode(Vec::from_iter(100..164));
        let masked = cookie_value(&headers(&[(MASK_HEADER, &mask)]), &token).unwrap();
        assert!(!masked.contains(&token[14..]) && masked != hex::encode(&token));
        let sent = |cookie: &str, more: (&'static str, &str)| {
            let cookie = format!("__Host-pvc={cookie}");
            of_websocket(&headers(&[("cookie", &cookie), ("sec-fetch-site", "same-origin"), more])).ok()
        };
        let offered = format!("pvc.console, mask.{mask}");
        assert_eq!(sent(&masked, (MASK_HEADER, &mask)).as_ref(), Some(&token));
        assert_eq!(sent(&masked, ("sec-websocket-protocol", &offered)).as_ref(), Some(&token));
        for wrong in ["", "00", "zz", &"00".repeat(64)] {
            assert_eq!(sent(&masked, (MASK_HEADER, wrong)), None, "{wrong}");
        }
        assert_eq!(sent(&masked, ("accept", "*/*")), None);
        assert_eq!(sent(&token, (MASK_HEADER, &mask)), None, "a page on another port has set it");
        assert!(cookie_value(&headers(&[(MASK_HEADER, "0102")]), &token).is_err());
    }

    #[test]
    fn refuses_what_is_no_token() {
        let token = ApiToken::generate().expose();
        let basic = format!("Basic {token}");
        let good = format!("Bearer {token}");
        for pairs in [
            &[][..],
            &[("authorization", "Bearer")],
            &[("authorization", "Bearer pvct1.short")],
            &[("authorization", "Bearer pvcj1.aaaaaaaa.bbbbbbbbbbbbbbbbbbbbbb")],
            &[("authorization", &basic)],
            &[("authorization", &good), ("authorization", &good)],
        ] {
            assert!(of_headers(&headers(pairs)).is_err(), "{pairs:?} was accepted");
        }
        assert!(of_websocket(&headers(&[("sec-websocket-protocol", "bearer.x")])).is_err());
    }
}
