//! Edits one call of libvirt's remote protocol: the one that prepares the target of a migration. Its arguments are typed
//! parameters, a cookie and flags, in XDR (RFC 4506). libvirt keeps that format between releases. Pure.

use virt::sys;

use crate::hypervisor::xml::{self, Edit, RenderError};

/// The beginning of its header: program, version, `REMOTE_PROC_DOMAIN_MIGRATE_PREPARE3_PARAMS`, and the type of a call.
const PREPARE: [u32; 4] = [0x2000_8086, 1, 303, 0];
/// With a serial number and a status.
const HEADER_BYTES: usize = 24;

#[derive(Debug, thiserror::Error)]
pub enum RpcError {
    #[error("libvirt's call that prepares the target has an unknown format")]
    Malformed,
    #[error("could not edit the guest's XML for the target")]
    Xml(#[from] RenderError),
}

/// `message`: without its length. All but that call stay as they are.
pub(super) fn edited(message: Vec<u8>, edits: &[Edit]) -> Result<Vec<u8>, RpcError> {
    if !message.starts_with(PREPARE.map(u32::to_be_bytes).as_flattened()) {
        return Ok(message);
    }
    let edit = |document: &[u8]| -> Result<Vec<u8>, RpcError> {
        let text = std::str::from_utf8(document).map_err(|_| RpcError::Malformed)?;
        Ok(xml::with_edits(text, edits)?.into_bytes())
    };
    let mut reader = Reader { rest: &message };
    let mut call = reader.bytes(HEADER_BYTES)?.to_vec();
    let count = reader.number()?;
    call.extend(count.to_be_bytes());
    for _ in 0..count {
        let name = reader.opaque()?;
        let kind = reader.number()?;
        call.extend(opaque(name));
        call.extend(kind.to_be_bytes());
        call.extend(match kind {
            sys::VIR_TYPED_PARAM_STRING if name == sys::VIR_MIGRATE_PARAM_DEST_XML.to_bytes() => {
                opaque(&edit(reader.opaque()?)?)
            }
            sys::VIR_TYPED_PARAM_STRING => opaque(reader.opaque()?),
            sys::VIR_TYPED_PARAM_INT | sys::VIR_TYPED_PARAM_UINT | sys::VIR_TYPED_PARAM_BOOLEAN => {
                reader.bytes(4)?.to_vec()
            }
            sys::VIR_TYPED_PARAM_LLONG | sys::VIR_TYPED_PARAM_ULLONG | sys::VIR_TYPED_PARAM_DOUBLE => {
                reader.bytes(8)?.to_vec()
            }
            _ => return Err(RpcError::Malformed),
        });
    }
    // Unlike a string, the cookie includes its NUL.
    let mut cookie = edit(reader.opaque()?.strip_suffix(b"\0").ok_or(RpcError::Malformed)?)?;
    cookie.push(0);
    call.extend(opaque(&cookie));
    call.extend_from_slice(reader.rest);
    Ok(call)
}

/// XDR's form of a string or of bytes.
fn opaque(content: &[u8]) -> Vec<u8> {
    let mut encoded = (content.len() as u32).to_be_bytes().to_vec();
    encoded.extend_from_slice(content);
    encoded.resize(encoded.len().next_multiple_of(4), 0);
    encoded
}

struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    fn bytes(&mut self, count: usize) -> Result<&'a [u8], RpcError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(RpcError::Malformed)?;
        self.rest = rest;
        Ok(taken)
    }

    fn number(&mut self) -> Result<u32, RpcError> {
        let (number, rest) = self.rest.split_first_chunk::<4>().ok_or(RpcError::Malformed)?;
        self.rest = rest;
        Ok(u32::from_be_bytes(*number))
    }

    fn opaque(&mut self) -> Result<&'a [u8], RpcError> {
        let length = self.number()? as usize;
        let padded = self.bytes(length.next_multiple_of(4))?;
        Ok(&padded[..length])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    const WITH_HT: &str = r#"<cpu check="full"><feature policy="require" name="ht"/></cpu>"#;
    const WITHOUT_HT: &str = r#"<cpu check="full"/>"#;

    fn numbers(numbers: &[u32]) -> Vec<u8> {
        numbers.iter().flat_map(|number| number.to_be_bytes()).collect()
    }

    fn call(procedure: u32, cpu: &str) -> Vec<u8> {
        [
            numbers(&[0x2000_8086, 1, procedure, 0, 9, 0, 4]),
            opaque(b"bandwidth"),
            numbers(&[sys::VIR_TYPED_PARAM_ULLONG, 0, 500]),
            opaque(b"destination_xml"),
            numbers(&[sys::VIR_TYPED_PARAM_STRING]),
            opaque(format!("<domain>{cpu}</domain>").as_bytes()),
            opaque(b"migrate_uri"),
            numbers(&[sys::VIR_TYPED_PARAM_STRING]),
            opaque(b"tcp://192.0.2.2"),
            opaque(b"parallel.connections"),
            numbers(&[sys::VIR_TYPED_PARAM_INT, 4]),
            opaque(format!("<qemu-migration>{cpu}</qemu-migration>\0").as_bytes()),
            numbers(&[0x3_0203]),
        ]
        .concat()
    }

    #[test]
    fn the_relay_edits_the_xml_and_the_cookie_of_the_preparing_call() {
        assert_eq!(opaque(b"abcde"), b"\0\0\0\x05abcde\0\0\0");
        assert_eq!(edited(call(303, WITHOUT_HT), &[Edit::AddHt]).unwrap(), call(303, WITH_HT));
        assert_eq!(edited(call(303, WITH_HT), &[Edit::DropHt]).unwrap(), call(303, WITHOUT_HT));
        assert_eq!(edited(call(306, WITH_HT), &[Edit::DropHt]).unwrap(), call(306, WITH_HT));
    }

    #[test]
    fn the_relay_refuses_a_preparing_call_that_is_cut_off() {
        let whole = call(303, WITH_HT);
        // The flags at the end are passed on unread.
        for length in size_of_val(&PREPARE)..whole.len() - 4 {
            let cut = edited(whole[..length].to_vec(), &[Edit::DropHt]);
            assert!(matches!(cut, Err(RpcError::Malformed)), "{length}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]
        #[test]
        fn a_damaged_call_is_refused_or_stays_readable(place: prop::sample::Index, byte: u8) {
            let mut damaged = call(303, WITH_HT);
            *place.get_mut(&mut damaged) = byte;
            if let Ok(once) = edited(damaged, &[Edit::DropHt]) {
                prop_assert!(edited(once, &[Edit::DropHt]).is_ok());
            }
        }
    }
}
