//! The migration CA, the only one that libvirt and QEMU trust. They accept every certificate of a CA, so it signs only nodes, and is
//! replaced when a node is removed.
//!
//! It is not stored. Its key is derived from the cluster's CA and a generation, and Ed25519 signs without randomness. So all
//! coordinators make the same certificates, and it follows a roll of the cluster's CA.

use std::net::IpAddr;

use jiff::Timestamp;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyUsagePurpose, SanType};
use ring::hmac;
use rustls::pki_types::PrivatePkcs8KeyDer;

use crate::ca::{Ca, CaError, ROOT_LIFETIME, common_name, read_request, root_params, set_validity};
use crate::roots::Roots;
use crate::token::hex;

/// PKCS #8 for an Ed25519 key, up to its 32 bytes (RFC 8410, section 7).
const PKCS8_HEADER: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

pub struct MigrationCa {
    issuer: Issuer<'static, rcgen::KeyPair>,
    created: Timestamp,
    roots_pem: String,
}

impl MigrationCa {
    /// One root for each root of the cluster's CA. Certificates of different generations do not accept each other.
    pub fn derive(roots: &Roots, generation: &str) -> Result<Self, CaError> {
        let mut signing = Self::of(&roots.ca()?, generation)?;
        for other in roots.pins().into_iter().skip(1).filter_map(|pin| roots.alone(pin)) {
            signing.roots_pem += &Self::of(&other?, generation)?.roots_pem;
        }
        Ok(signing)
    }

    fn of(ca: &Ca, generation: &str) -> Result<Self, CaError> {
        let secret = hmac::Key::new(hmac::HMAC_SHA256, &ca.key_der());
        let seed = hmac::sign(&secret, format!("PVC migration CA {generation}").as_bytes());
        let pkcs8 = PrivatePkcs8KeyDer::from([&PKCS8_HEADER, seed.as_ref()].concat());
        let key = rcgen::KeyPair::from_pkcs8_der_and_sign_algo(&pkcs8, &rcgen::PKCS_ED25519)
            .map_err(CaError::Root)?;
        let created = ca.not_after() - ROOT_LIFETIME;
        let mut params = root_params(ca.cluster_id());
        params.distinguished_name =
            common_name(&format!("PVC migration {}", hex(&key.public_key_raw()[..8])));
        // It then follows from the key.
        params.serial_number = None;
        set_validity(&mut params, created, ROOT_LIFETIME);
        let roots_pem = params.self_signed(&key).map_err(CaError::Root)?.pem();
        Ok(MigrationCa { issuer: Issuer::new(params, key), created, roots_pem })
    }

    pub fn roots_pem(&self) -> &str {
        &self.roots_pem
    }

    /// A node's certificate. It is valid as long as this CA, so libvirtd also starts on a host that was off for weeks.
    pub fn sign(&self, csr_pem: &str, node: &str, address: IpAddr) -> Result<String, CaError> {
        let mut params = CertificateParams::new([node.to_owned()]).map_err(CaError::Sign)?;
        params.subject_alt_names.push(SanType::IpAddress(address));
        params.distinguished_name = common_name(node);
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature, KeyUsagePurpose::KeyEncipherment];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, self.created, ROOT_LIFETIME);
        let mut request = read_request(csr_pem)?;
        request.params = params;
        Ok(request.signed_by(&self.issuer).map_err(CaError::Sign)?.pem())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{KeyPair, Secret};

    #[test]
    fn it_follows_from_the_clusters_roots_and_the_generation_alone() {
        let [old, new] =
            [(); 2].map(|()| Ca::create("0190b5a0-0000-7000-8000-000000000001", Timestamp::now()).unwrap());
        let roots = |ca: &Ca| Roots::parse(ca.cert_pem(), ca.key_pem(), &Secret::new("")).unwrap();
        let key = KeyPair::generate().unwrap();
        let signed = |roots: Roots, generation| {
            let ca = MigrationCa::derive(&roots, generation).unwrap();
            (ca.sign(&key.csr_pem().unwrap(), "hv1", [10, 0, 0, 1].into()).unwrap(), ca.roots_pem)
        };
        let (certificate, root) = signed(roots(&old), "1");
        let new_root = signed(roots(&new), "1").1;
        assert_ne!(root, new_root);
        assert_ne!(root, signed(roots(&old), "2").1);
        assert_eq!(signed(roots(&old).with(&new), "1"), (certificate, root + &new_root));
    }
}
